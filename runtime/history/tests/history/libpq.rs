//! Gives each URL to DTask and to psql, against a real server, and compares the outcomes.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use dtask_history::{HistoryWriter as _, PostgresUrl, PostgresWriter};

use dtask_tests::postgres::Postgres;

use crate::contract::CLUSTER;

/// Whether a URL connects.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// Both clients connect with TLS.
    Tls,
    /// Both clients connect without TLS.
    Plain,
    /// Neither client connects. DTask's error contains the text.
    Refused(&'static str),
    /// psql is not asked, because the difference is intended or depends on its version.
    DtaskOnly(&'static Self),
}

use Outcome::{DtaskOnly, Plain, Refused, Tls};

const UNTRUSTED: Outcome = Refused("not signed by");
const WRONG_NAME: Outcome = Refused("not for");

struct Fixture {
    server: Postgres,
    folder: tempfile::TempDir,
    /// `HOME`, relative to the folder.
    home: &'static str,
}

impl Fixture {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut script = Command::new("sh");
        script.args(["-c", include_str!("certificates.sh")]).current_dir(folder.path());
        let made = script.output().expect("a shell");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        // The server creates its Unix socket here.
        std::fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).expect("allowed");
        let at = |name: &str| folder.path().join(name);
        let server = Postgres::start_with_tls(&at("modern.crt"), &at("modern.key"));
        Self { server: server.expect("PostgreSQL starts"), folder, home: "nobody" }
    }

    fn install(&self, from: &str, to: &str) {
        let contents = std::fs::read(self.folder.path().join(from)).expect(from);
        self.server.install(to, &contents).expect("written");
    }

    fn present(&mut self, name: &str) {
        self.install(&format!("{name}.crt"), "server.crt");
        self.install(&format!("{name}.key"), "server.key");
        self.server.restart_with(&["fsync=off"]).expect("PostgreSQL restarts");
    }

    /// Each case is a whole URL without its scheme, or only the query. `~` stands for the folder.
    async fn check(&self, cases: &[(&str, Outcome)]) {
        let folder = self.folder.path().to_string_lossy();
        let home = format!("{folder}/{}", self.home);
        for &(case, outcome) in cases {
            let start = if case.starts_with('?') { "LOGIN@localhost:PORT/dtask" } else { "" };
            let url = format!("postgres://{start}{case}")
                .replace("LOGIN", "dtask:s3cret%2Fword")
                .replace("PORT", &self.server.port().to_string())
                .replace('~', &folder);
            let mut results = vec![("DTask", self.dtask(&url, &home).await)];
            results.extend((!matches!(outcome, DtaskOnly(_))).then(|| ("psql", psql(&url, &home))));
            let outcome = if let DtaskOnly(outcome) = outcome { *outcome } else { outcome };
            for (client, result) in results {
                let agrees = match (outcome, &result) {
                    (Tls, Ok(true)) | (Plain, Ok(false)) => true,
                    (Refused(cause), Err(error)) => client == "psql" || error.contains(cause),
                    _ => false,
                };
                assert!(agrees, "{case}: expected {outcome:?}, but {client} gave {result:?}");
            }
        }
    }

    /// Whether the writer's connection is encrypted.
    async fn dtask(&self, url: &str, home: &str) -> Result<bool, String> {
        let url = PostgresUrl::parse(url, &|name| (name == "HOME").then(|| home.to_owned()));
        let mut writer = PostgresWriter::new(url.map_err(|error| error.to_string())?);
        writer.open(CLUSTER).await.map_err(|error| error.to_string())?;
        let sql = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                   WHERE application_name = 'dtask' ORDER BY backend_start DESC LIMIT 1";
        let encrypted = self.server.psql("postgres", sql).expect("a row") == "t";
        writer.close().await;
        Ok(encrypted)
    }
}

/// Whether psql's connection is encrypted.
fn psql(url: &str, home: &str) -> Result<bool, String> {
    let mut psql = Command::new("psql");
    psql.env_clear().env("HOME", home).env("PATH", std::env::var_os("PATH").unwrap_or_default());
    let sql = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let output = psql.args(["-XwAt", "-c", sql, url]).output().expect("psql is installed");
    match output.status.success() {
        true => Ok(output.stdout == b"t\n"),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

#[tokio::test]
async fn server_certificates_are_verified_as_by_psql() {
    const FULL: &str = "?sslmode=verify-full&sslrootcert=~/ca.crt";
    let at = |host: &str| format!("{FULL}&host={host}&hostaddr=127.0.0.1");
    let mut lab = Fixture::start();
    lab.check(&[
        (FULL, Tls),
        (&at("a.db.test"), Tls),
        (&at("a.b.db.test"), WRONG_NAME),
        // The common name does not count if there are alternative names.
        (&at("ignored.test"), WRONG_NAME),
        (&at("127.0.0.1"), WRONG_NAME),
        ("?sslmode=verify-ca&sslrootcert=~/ca.crt&host=127.0.0.1", Tls),
        ("?sslmode=verify-ca&sslrootcert=~/other.crt", UNTRUSTED),
        ("?sslmode=require&sslrootcert=~/other.crt", UNTRUSTED),
        // psql would not check the certificate.
        ("?sslmode=require&sslrootcert=~/missing.crt", DtaskOnly(&Refused("missing.crt"))),
        ("?sslmode=verify-ca&sslrootcert=~/missing.crt", Refused("missing.crt")),
        ("?sslmode=require&sslrootcert=~/passwords", Refused("not valid PEM")),
        ("?sslmode=verify-full", Refused("Mozilla")),
        ("?sslrootcert=system", DtaskOnly(&Refused("system"))),
        // psql would continue without TLS.
        ("?sslrootcert=~/other.crt", DtaskOnly(&Refused("verify-full"))),
    ])
    .await;
    lab.home = "home";
    lab.check(&[("?sslmode=require", Refused("root.crt")), (FULL, Tls)]).await;
    lab.home = "nobody";

    lab.present("v1");
    lab.check(&[
        ("?", Tls),
        (FULL, Tls),
        (&format!("{FULL}&ssl_max_protocol_version=TLSv1.2"), Tls),
        (&at("other.test"), WRONG_NAME),
        ("?sslmode=verify-full&sslrootcert=~/other.crt", UNTRUSTED),
        (&format!("{FULL}&sslcrl=~/empty.crl"), Tls),
        (&format!("{FULL}&sslcrl=~/revoked.crl"), Refused("revoked")),
    ])
    .await;

    let trusting = |root: &str| format!("?sslmode=verify-full&sslrootcert=~/{root}.crt");
    let outside = format!("{}&host=other.test&hostaddr=127.0.0.1", trusting("constrained"));
    for (name, url, outcome) in [
        ("self", trusting("self"), Tls),
        ("pinned", trusting("pinned"), Tls),
        ("chained", trusting("ca"), Tls),
        ("by-pinned", trusting("pinned"), UNTRUSTED),
        ("by-leaf", trusting("ca"), Refused("certificate")),
        ("outside", outside, Refused("NameConstraint")),
        ("for-clients", trusting("ca"), Refused("certificate")),
        ("expired", trusting("ca"), Refused("certificate")),
    ] {
        lab.present(name);
        lab.check(&[(&url, outcome)]).await;
    }
}

#[tokio::test]
async fn hosts_and_logins_work_as_with_psql() {
    const RULES: &str = "local all all scram-sha-256\n\
                         host postgres all all scram-sha-256\n\
                         hostssl all dtask all scram-sha-256\n\
                         hostssl all certified all cert map=own\n\
                         hostnossl all unencrypted all trust\n\
                         host all a+b all md5\n\
                         host all spaced all password\n";
    let mut lab = Fixture::start();
    let roles = "SET password_encryption = md5; CREATE USER \"a+b\" SUPERUSER PASSWORD 'ab+cd'; \
                 CREATE USER spaced SUPERUSER PASSWORD 'ab cd'; \
                 CREATE USER certified SUPERUSER; CREATE USER unencrypted SUPERUSER";
    lab.server.psql("postgres", roles).expect("created");
    lab.server.install("pg_hba.conf", RULES.as_bytes()).expect("written");
    lab.server.install("pg_ident.conf", b"own dtask certified\n").expect("written");
    lab.install("ca.crt", "ca.crt");
    let socket = format!("unix_socket_directories={}", lab.folder.path().display());
    lab.server.restart_with(&["ssl_ca_file=ca.crt", &socket]).expect("PostgreSQL restarts");
    let certified = |rest: &str| format!("?user=certified&sslcert=~/client.crt&sslkey=~/{rest}");
    lab.check(&[
        ("?ssl=true", Tls),
        ("?sslmod=verify-full", Refused("`sslmod`")),
        ("?sslmode=disable", Refused("pg_hba.conf")),
        ("?sslmode=allow", Tls),
        ("?user=unencrypted", Plain),
        ("?user=unencrypted&sslmode=require", Refused("pg_hba.conf")),
        ("?channel_binding=require", Tls),
        ("?channel_binding=require&host=~", Refused("needs TLS")),
        ("?channel_binding=require&user=unencrypted", Refused("channel_binding")),
        ("?channel_binding=require&user=spaced&password=ab%20cd", Refused("channel_binding")),
        ("?require_auth=scram-sha-256", DtaskOnly(&Tls)),
        ("?require_auth=!password&user=spaced", DtaskOnly(&Refused("require_auth"))),
        (&certified("client.key"), Tls),
        (&certified("encrypted.key&sslpassword=key-phrase"), Tls),
        (&certified("encrypted.key&sslpassword=wrong"), Refused("sslpassword is wrong")),
        ("LOGIN@/dtask?host=~&port=PORT", Plain),
        ("?user=a+b&password=ab+cd", Tls),
        ("?user=spaced&password=ab+cd", Refused("write a space in the URL as %20")),
        ("?ssl-mode=require", Refused("`ssl-mode`")),
        ("?password=wrong", Refused("password authentication failed")),
        ("dtask@localhost:PORT", Refused("asks for a password")),
        ("dtask@localhost:PORT?passfile=~/passwords", Tls),
        ("dtask@localhost:PORT?passfile=~/public-passwords", Refused("0600")),
        ("LOGIN@localhost:PORT/missing", Refused("does not exist")),
        ("LOGIN@/dtask?host=~/missing,localhost&port=PORT&target_session_attrs=read-write", Tls),
    ])
    .await;
}
