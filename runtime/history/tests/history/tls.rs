//! History over TLS, against a real server with generated certificates. The URL's `sslmode` must be
//! enforced, with no fallback to plaintext.

use std::path::Path;
use std::process::Command;

use dtask_history::read::HistoryRead as _;
use dtask_history::{HistoryWriter as _, PostgresReader, PostgresUrl, PostgresWriter, WriteError};
use dtask_tests::postgres::Postgres;

use crate::contract::CLUSTER;

/// A CA, and a server certificate for `localhost` that it signed.
const CERTIFICATES: &str = "
set -e
openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=ca -keyout ca.key -out ca.pem \
    -addext keyUsage=critical,keyCertSign
openssl req -newkey rsa:2048 -nodes -subj /CN=localhost -keyout server.key -out server.csr
printf 'subjectAltName=DNS:localhost\nbasicConstraints=CA:FALSE\n' >extensions
openssl x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 2 \
    -extfile extensions -out server.pem
";

/// A server with TLS, and the folder of the certificates.
fn encrypted() -> (Postgres, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let made = Command::new("sh").args(["-c", CERTIFICATES]).current_dir(folder.path()).output();
    let made = made.expect("a shell");
    let message = String::from_utf8_lossy(&made.stderr);
    assert!(made.status.success(), "openssl (install it) ended with {}: {message}", made.status);
    let at = |name: &str| folder.path().join(name);
    let server = Postgres::start_with_tls(&at("server.pem"), &at("server.key")).expect("starts");
    (server, folder)
}

/// The server's URL with the given host name and query string.
fn url(server: &Postgres, host: &str, query: &str) -> PostgresUrl {
    let url = format!("{}?{query}", server.url().replace("127.0.0.1", host));
    url.parse().expect("a URL")
}

fn trusting(mode: &str, folder: &Path, authority: &str) -> String {
    format!("sslmode={mode}&sslrootcert={}", folder.join(authority).display())
}

/// Asserts that the writer and the reader both fail to connect, and returns the writer's error.
async fn refused(url: PostgresUrl) -> String {
    let error = PostgresWriter::new(url.clone()).open(CLUSTER).await.expect_err("refused");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    let reader = PostgresReader::new(url).expect("a thread");
    reader.task("x").await.expect_err("refused");
    error.to_string()
}

#[tokio::test]
async fn a_verified_server_is_written_and_read_over_tls() {
    let (server, folder) = encrypted();
    let full = trusting("verify-full", folder.path(), "ca.pem");
    for (host, query) in [
        ("localhost", full.as_str()),
        ("127.0.0.1", &trusting("verify-ca", folder.path(), "ca.pem")),
        ("127.0.0.1", "sslmode=require"),
    ] {
        let url = url(&server, host, query);
        let mut writer = PostgresWriter::new(url.clone());
        writer.open(CLUSTER).await.unwrap_or_else(|error| panic!("{query}: {error}"));
        let reader = PostgresReader::new(url).expect("a thread");
        assert_eq!(reader.task("nobody").await, Ok(None), "{query}");
        // The reader's pool can open a second connection while it releases the first.
        let clear = "SELECT bool_and(ssl), count(*) >= 2 FROM pg_stat_ssl JOIN pg_stat_activity \
                     USING (pid) WHERE application_name = 'dtask'";
        let seen = server.psql("postgres", clear).expect("answers");
        assert_eq!(seen, "t|t", "{query}: the writer's connection and the reader's are encrypted");
        drop((writer, reader));
        let gone = "SELECT count(pg_terminate_backend(pid, 5000)) FROM pg_stat_activity \
                    WHERE application_name = 'dtask'";
        server.psql("postgres", gone).expect("answers");
    }
}

#[tokio::test]
async fn a_server_without_tls_is_refused_where_the_url_demands_it() {
    let server = Postgres::start().expect("PostgreSQL starts");
    for query in ["sslmode=require", "sslmode=verify-full"] {
        let message = refused(url(&server, "127.0.0.1", query)).await;
        assert!(message.to_lowercase().contains("tls"), "{query}: {message}");
    }
    // `prefer` falls back to plaintext.
    let mut writer = PostgresWriter::new(url(&server, "127.0.0.1", "sslmode=prefer"));
    writer.open(CLUSTER).await.expect("opens");
}
