//! Tests of how a URL and the environment become connection settings, and of invalid URLs.

use super::super::tls::Mode;
use super::super::{PostgresUrl, UrlError};

fn parse(rest: &str, variables: &[(&str, &str)]) -> Result<PostgresUrl, UrlError> {
    let environment = |name: &str| {
        variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    };
    PostgresUrl::parse(&format!("postgres://me@{rest}"), &environment)
}

fn servers(rest: &str, variables: &[(&str, &str)]) -> String {
    let url = parse(rest, variables).expect(rest);
    url.settings.servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[test]
fn settings_that_cannot_be_applied_are_refused() {
    for (rest, cause) in [
        ("?sslmod=verify-full", "`sslmod`"),
        ("?SSLMODE=require", "`SSLMODE`"),
        ("?ssl_mode=require", "`ssl_mode`"),
        ("?sskmode=require", "`sskmode`"),
        ("?ssl=yes", "`ssl`"),
        ("?tls=1", "`tls`"),
        ("?sslcrldir=lists", "`sslcrldir`"),
        ("?require_auth=scram", "require_auth must"),
        ("?require_auth=md5,!none", "require_auth must"),
        ("?gssencmode=require", "gssencmode cannot be"),
        ("?ssl_max_protocol_version=TLSv1.1", "ssl_max_protocol_version cannot be"),
        ("?ssl_min_protocol_version=TLSv1.3&ssl_max_protocol_version=TLSv1.2", "is above"),
        ("?sslpasword=s3cretword", "`sslpasword`"),
        ("?sslmode=", "sslmode cannot be"),
        ("?sslmode=verify_full", "sslmode cannot be `verify_full`"),
        ("?sslmode=require;password=s3cretword", "sslmode cannot be this value"),
        ("?sslmode=verify-ca&sslrootcert=system", "sslrootcert=system"),
        ("?sslnegotiation=direct", "sslnegotiation=direct"),
        ("?connect_timeout=5?sslmode=require", "separate them with `&`"),
        ("&sslmode=require", "outside the URL's query"),
        ("?user=me#word&sslmode=require", "outside the URL's query"),
        ("?target_session_attrs=standby", "target_session_attrs cannot be `standby`"),
        ("?host=a,b&port=1,2,3", "3 ports do not fit 2 hosts"),
        ("?hostaddr=127.0.0.1,127.0.0.2", "hostaddr has 2"),
        ("?service=undefined", "`undefined` is not defined"),
    ] {
        let message = parse(&format!("db/history{rest}"), &[]).expect_err(rest).to_string();
        assert!(message.contains(cause) && !message.contains("s3cret"), "{rest}: {message}");
    }
}

#[test]
fn url_overrides_the_service_which_overrides_the_environment() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let text = "[other]\nport=1\n[history]\n# A comment\nhost=service\nport=2\n[last]\nport=3";
    std::fs::write(&file, text).expect("written");
    let path = file.path().to_string_lossy();
    let variables = [("PGHOST", "variable"), ("PGPORT", "9"), ("PGSERVICEFILE", &path)];
    assert_eq!(servers("/d", &variables), "variable port 9");
    assert_eq!(servers("/d?service=history", &variables), "service port 2");
    assert_eq!(servers("url/d?service=history", &variables), "url port 2");
    assert_eq!(servers("a,b/d", &variables), "a port 9, b port 9");
    assert_eq!(servers("a:1,b/d", &variables), "a port 1, b port 5432");
    let misspelt = [("PGSSLMODE", "requier")];
    assert!(parse("db", &misspelt).expect_err("no mode").to_string().contains("PGSSLMODE"));
    assert!(parse("db?sslmode=require", &misspelt).is_ok());
}

#[test]
fn other_parameters_imply_an_sslmode() {
    let mode = |rest| parse(rest, &[]).expect(rest).settings.tls.mode;
    assert_eq!(mode("db"), Mode::Prefer);
    assert_eq!(mode("db?ssl=true"), Mode::Require);
    assert_eq!(mode("db?sslmode=verify-full&ssl=true"), Mode::VerifyFull);
    assert_eq!(mode("db?sslrootcert=system"), Mode::VerifyFull);
}

#[test]
fn options_add_up_and_read_a_plus_as_a_space() {
    let url = parse("db?options=-c+a=1&options[b]=x+y", &[("PGOPTIONS", "-c z=0")]).expect("valid");
    assert_eq!(url.settings.options.as_deref(), Some("-c z=0 -c a=1 -c b=x\\ y"));
}

#[test]
fn plus_for_a_space_in_the_path_of_a_ca_is_refused() {
    let file = tempfile::Builder::new().prefix("own ca").tempfile().expect("a file");
    let url = |space| {
        format!("db?sslmode=require&sslrootcert={}", file.path().display()).replace(' ', space)
    };
    assert!(parse(&url("%20"), &[]).is_ok());
    let error = format!("{:#}", parse(&url("+"), &[]).map(drop).expect_err("no such file"));
    assert!(error.contains("%20"), "{error}");
}

#[test]
fn ignored_parameters_give_warnings_without_their_values() {
    let warnings = |rest| parse(rest, &[]).expect(rest).warnings().to_vec();
    let ignored = warnings("db?keepalives=1&pasword=s3cretword&password=a%26b&s3cretrest");
    assert!(ignored.len() == 3 && !ignored.concat().contains("s3cret"), "{ignored:?}");
}

#[test]
fn check_of_the_server_that_would_be_skipped_is_refused() {
    for (rest, environment, cause) in [
        ("db?sslrootcert=Cargo.toml", &[][..], "add sslmode=verify-full"),
        ("db?sslmode=allow", &[("PGSSLROOTCERT", "Cargo.toml")], "add sslmode=verify-full"),
        ("db", &[("PGREQUIREPEER", "postgres")], "PGREQUIREPEER is not supported"),
    ] {
        let error = format!("{:#}", parse(rest, environment).map(drop).expect_err(rest));
        assert!(error.contains(cause), "{error}");
    }
    assert!(parse("db?sslmode=disable&sslrootcert=Cargo.toml", &[]).is_ok());
}
