//! Gives the fuzz targets access to the private parsers. Nothing here opens a connection.

use std::time::Duration;

use anyhow::Result;
use dtask_client::credentials::tls::ring_provider;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::rustls::pki_types::UnixTime;

use super::certificate::{Certificate, name_matches};
use super::tls::Mode;
use super::transport::Transport;
use super::verifier::{Roots, Trust, Verifier};
use super::{PostgresUrl, files, login};

/// Where a URL connects, and with which credentials.
#[derive(PartialEq, Eq)]
pub struct Destination {
    /// The host and port of each server.
    pub servers: Vec<(String, u16)>,
    pub user: String,
    pub password: Option<String>,
    pub database: String,
    /// Whether the mode is `verify-full`.
    pub verifies_host: bool,
}

pub fn destination(url: &PostgresUrl) -> Destination {
    let (settings, login) = (&url.settings, &url.settings.login);
    Destination {
        servers: settings.servers.iter().map(|it| (it.host.clone(), it.port)).collect(),
        user: login.user.clone(),
        password: login.password.clone(),
        database: login.database.clone(),
        verifies_host: settings.tls.mode == Mode::VerifyFull,
    }
}

/// All text about a URL that can reach a log.
pub fn logged(url: &PostgresUrl) -> String {
    format!("{url} {url:?} {}", url.warnings().join(" "))
}

/// The password that the text of a password file gives for a host, port, database and user.
pub fn find_password(text: &str, [host, rest @ ..]: [&str; 4]) -> Option<String> {
    files::find_password(text, &[host], rest)
}

/// Logs in on a stream. Returns the messages that the server sent after authentication.
pub async fn log_in(
    url: &PostgresUrl,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Vec<u8>> {
    let mut transport = Transport { stream: Box::new(stream), certificate: None };
    let (server, login) = (&url.settings.servers[0], &url.settings.login);
    Ok(login::log_in(&mut transport, &url.settings, server, login).await?.messages)
}

/// Whether a certificate has a name that covers `host`.
pub fn names_host(der: &[u8], host: &str) -> Result<bool> {
    Ok(Certificate::parse(der)?.names_for(host)?.iter().any(|name| name_matches(name, host)))
}

/// A certificate in the form that webpki is given.
pub fn normalized(der: &[u8], host: Option<&str>) -> Result<Vec<u8>> {
    Ok(Certificate::parse(der)?.normalized(host)?.der)
}

pub fn channel_binding(der: &[u8]) -> Result<Vec<u8>> {
    super::certificate::channel_binding(der)
}

/// Verifies a server's certificate as `sslmode=verify-full` does, at `now` since the epoch.
pub fn verify(server: &[u8], root: &[u8], host: &str, now: Duration) -> Result<()> {
    let trust = Trust {
        roots: Roots::Given(vec![root.to_vec().into()]),
        description: "sslrootcert".to_owned(),
        host: Some(host.to_owned()),
        revocations: Vec::new(),
    };
    let algorithms = ring_provider().signature_verification_algorithms;
    let verifier = Verifier { trust: Some(trust), algorithms };
    verifier.verify(&server.into(), &[], UnixTime::since_unix_epoch(now))
}
