//! A secured node behind a real nginx that has the configuration in `docs/operations/network.md`.

use std::net::TcpStream;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::process::{free_port, spawn};
use dtask_tests::{root, text};
use serde_json::json;

use super::Process;
use crate::sso::client::Client;
use crate::sso::mock::{MockProvider, valid_now};
use crate::sso::{PATIENCE, Site, merged, person, provider_entry, stdout};

/// Writes `NAME.pem` and `NAME.key`, a self-signed certificate for 127.0.0.1.
fn self_sign(site: &Site, name: &str, options: &[&str]) -> Result<()> {
    let line = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key \
         -out {name}.pem -subj /CN={name} -addext subjectAltName=IP:127.0.0.1"
    );
    let mut openssl = Command::new("openssl");
    openssl.args(line.split(' ')).args(options).current_dir(site.cluster.folder());
    stdout(&openssl.output()?).map(drop)
}

/// Starts nginx as one process with these `server` blocks, and waits until it listens at `port`.
fn start_nginx(site: &Site, servers: &str, port: u16) -> Result<Process> {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path nginx-{it};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}\n\
         http {{ access_log off; {temporary}\n{servers} }}"
    );
    std::fs::write(site.path("nginx.conf"), config)?;
    // Debian's `PATH` has this directory only for root.
    let debian = "/usr/sbin/nginx";
    let mut nginx = Command::new(if std::fs::exists(debian)? { debian } else { "nginx" });
    nginx.args(["-e", "stderr", "-p", &site.path(""), "-c", &site.path("nginx.conf")]);
    let process = Process(spawn(nginx, site.path("nginx.log").as_ref())?);
    site.cluster.until("nginx", PATIENCE, |_| Ok(TcpStream::connect(("127.0.0.1", port)).ok()))?;
    Ok(process)
}

/// The documented block, with the test's addresses and directory.
fn documented_server(site: &Site, port: u16) -> Result<String> {
    let (_, page) = text(&root().join("docs/operations/network.md"));
    let mut blocks = page.split("```nginx\n").skip(1).filter_map(|rest| rest.split("```").next());
    let block = blocks.find(|it| it.contains("https://")).context("no block for a secured node")?;
    Ok(block
        .replace("listen 443", &format!("listen 127.0.0.1:{port}"))
        .replace("10.0.0.1:7180", &format!("127.0.0.1:{}", site.cluster.http_port(1)))
        .replace("/etc/nginx/", &site.path("")))
}

fn workload_entry(name: &str, issuer: &str, settings: &str) -> String {
    format!(
        "[[workload]]\nname = '{name}'\nissuer = '{issuer}'\naudience = 'dtask'\n{settings}\n\
         rule = [{{ match.sub = 'job', role = 'read' }}]\n"
    )
}

fn job_jwt(mock: &MockProvider, issuer: &str) -> Result<String> {
    mock.sign(&merged(&valid_now(issuer, "dtask"), &json!({"sub": "job"})))
}

#[test]
fn secured_node_works_behind_the_documented_nginx() -> Result<()> {
    let (mut site, mock, port) = (Site::new(1)?, MockProvider::start()?, free_port()?);
    site.proxy_port = Some(port);
    site.cluster.options(1).args = ["--http-name", "dtask.example.com"].map(str::to_owned).into();
    let issuer = mock.issuer("ci");
    site.start(&(provider_entry(&mock, "corp", "") + &workload_entry("ci", &issuer, "")))?;
    self_sign(&site, "site", &["-addext", "basicConstraints=CA:FALSE"])?;
    std::fs::copy(site.path("ca.pem"), site.path("dtask-ca.pem"))?;
    let server = documented_server(&site, port)?;
    let nginx = start_nginx(&site, &server, port)?;

    let mut client = Client::new(&site);
    client.log_in(&mock, "corp", &person("alice"))?;
    client.headers.push(format!("origin: {}", site.url()));
    client.post("/v1/queues/mail/pause", &json!({}))?.require(200, "")?;
    // The longest `next` makes the largest response headers.
    let next = format!("/{}", "a".repeat(1_399));
    let callback = client.start_login("corp", &next)?.callback(&mock, &person("alice"))?;
    client.admitted(&callback)?;

    // `dtask login` waits while the node restarts.
    let line = format!("login {} --ca {}", site.url(), site.path("site.pem"));
    let jwt = job_jwt(&mock, &issuer)?;
    let log_in = |site: &Site| {
        let mut command = site.user(&line);
        command.env("DTASK_JWT", &jwt);
        command
    };
    site.cluster.kill(1)?;
    let mut login = Process(spawn(log_in(&site), site.path("login.log").as_ref())?);
    site.cluster.until("a failed request of nginx", PATIENCE, |_| {
        let log = std::fs::read_to_string(site.path("nginx.log"))?;
        Ok(log.contains("/v1/sso/exchange").then_some(()))
    })?;
    site.cluster.start(1)?;
    let status =
        site.cluster.until("`dtask login` exits", PATIENCE, |_| Ok(login.0.try_wait()?))?;
    ensure!(status.success(), "{}", std::fs::read_to_string(site.path("login.log"))?);

    // It names the status of a proxy's own refusal.
    drop(nginx);
    let _nginx =
        start_nginx(&site, &server.replace("location / {", "location / { deny all;"), port)?;
    let refusal = String::from_utf8(log_in(&site).output()?.stderr)?;
    ensure!(refusal.contains("returned the status 403"), "{refusal}");
    Ok(())
}

#[test]
fn ca_file_can_hold_the_self_signed_certificate_of_an_issuer() -> Result<()> {
    let (mut site, mock, port) = (Site::new(1)?, MockProvider::start()?, free_port()?);
    self_sign(&site, "issuer", &[])?;
    self_sign(&site, "other", &[])?;
    let server = format!(
        "server {{ listen 127.0.0.1:{port} ssl; ssl_certificate issuer.pem; \
         ssl_certificate_key issuer.key; location / {{ proxy_pass {}; }} }}",
        mock.issuer("")
    );
    let _nginx = start_nginx(&site, &server, port)?;
    let cases = [
        ("listed", "127.0.0.1", "issuer.pem", 200),
        ("unlisted", "127.0.0.1", "other.pem", 503),
        ("misnamed", "localhost", "issuer.pem", 503),
    ];
    let entries = cases.map(|(name, host, file, _)| {
        let settings = format!("jwks_url = 'https://{host}:{port}/keys'\nca_file = '{file}'");
        workload_entry(name, name, &settings)
    });
    site.start(&entries.concat())?;
    for (name, _, _, status) in cases {
        let body = json!({"jwt": job_jwt(&mock, name)?});
        Client::new(&site).post("/v1/sso/exchange", &body)?.require(status, "").context(name)?;
    }
    Ok(())
}
