//! The validated meaning of the connection parameters.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use sqlx::postgres::PgConnectOptions;

use super::files::Environment;
use super::parameters::Parameters;
use super::tls::Tls;

/// The default limit for connecting to a server, including TLS and login.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The names of authentication methods in `require_auth`.
const METHODS: [&str; 7] = ["none", "password", "md5", "scram-sha-256", "gss", "sspi", "oauth"];

const DEFAULT_PORT: u16 = 5432;
/// Where packages of PostgreSQL put its Unix socket.
const SOCKET_DIRECTORIES: [&str; 3] = ["/var/run/postgresql", "/private/tmp", "/tmp"];
/// Prepared statements that a connection keeps by default.
const STATEMENTS_KEPT: usize = 100;

/// Everything that is needed to connect. It holds passwords, so it does not implement `Debug`.
pub(super) struct PgSettings {
    pub(super) servers: Vec<Server>,
    pub(super) target: SessionTarget,
    /// The limit for each address of each server.
    pub(super) connect_timeout: Duration,
    pub(super) tls: Tls,
    pub(super) login: Login,
    pub(super) password_files: Vec<PathBuf>,
    /// The authentication methods that a server may ask for.
    pub(super) methods: Vec<&'static str>,
    pub(super) requires_channel_binding: bool,
    pub(super) application_name: String,
    pub(super) options: Option<String>,
    pub(super) statements_kept: usize,
}

/// One entry of the host list.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Server {
    /// A host name, an IP address or the directory of a Unix socket.
    pub(super) host: String,
    /// `hostaddr`: the address to connect to, while `host` is the name in the certificate.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) database: String,
}

/// `target_session_attrs`, without the values that exclude every server that accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionTarget {
    Any,
    ReadWrite,
    Primary,
    PreferStandby,
}

impl Server {
    /// The path of the server's Unix socket, unless it is reached over TCP.
    pub(super) fn socket(&self) -> Option<PathBuf> {
        let is_local = self.address.is_none() && self.host.starts_with('/');
        is_local.then(|| socket_in(&self.host, self.port))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", self.host, self.port)
    }
}

impl PgSettings {
    /// Fails if a value is invalid or unsupported. The message contains no secret.
    pub(super) fn new(parameters: &Parameters, environment: Environment<'_>) -> Result<Self> {
        let home = environment("HOME").map(PathBuf::from);
        let targets = [
            ("any", SessionTarget::Any),
            ("read-write", SessionTarget::ReadWrite),
            ("primary", SessionTarget::Primary),
            ("prefer-standby", SessionTarget::PreferStandby),
        ];
        let optional = [("disable", false), ("prefer", false), ("require", true)];
        parameters.choice("gssencmode", &optional[..2])?;
        let seconds = parameters.get("connect_timeout").map(str::parse::<i32>).transpose();
        let seconds = seconds.ok().context("connect_timeout must be a number of seconds")?;
        let seconds = seconds.filter(|seconds| *seconds > 0).map(i32::unsigned_abs);
        let kept = parameters.get("statement-cache-capacity").map(str::parse).transpose();
        let password_file = parameters.get("passfile").map(PathBuf::from);
        Ok(Self {
            servers: servers(parameters)?,
            target: parameters
                .choice("target_session_attrs", &targets)?
                .unwrap_or(SessionTarget::Any),
            connect_timeout: seconds.map_or(CONNECT_TIMEOUT, |it| Duration::from_secs(it.into())),
            tls: Tls::new(parameters, home.as_deref())?,
            login: login(parameters),
            password_files: password_file
                .into_iter()
                .chain(home.map(|it| it.join(".pgpass")))
                .collect(),
            methods: methods(parameters.get("require_auth"))?,
            requires_channel_binding: parameters.choice("channel_binding", &optional)?
                == Some(true),
            application_name: parameters.get("application_name").unwrap_or("dtask").to_owned(),
            options: parameters.get("options").map(str::to_owned),
            statements_kept: kept
                .context("statement-cache-capacity must be a number")?
                .unwrap_or(STATEMENTS_KEPT),
        })
    }
}

fn login(parameters: &Parameters) -> Login {
    // sqlx knows the name of the operating system's user.
    let own_name = || PgConnectOptions::new_without_pgpass().get_username().to_owned();
    let user = parameters.get("user").map_or_else(own_name, str::to_owned);
    let database = parameters.get("dbname").unwrap_or(&user).to_owned();
    Login { user, password: parameters.get("password").map(str::to_owned), database }
}

fn servers(parameters: &Parameters) -> Result<Vec<Server>> {
    let list = |name| parameters.get(name).map_or_else(Vec::new, |it| it.split(',').collect());
    let (hosts, addresses, ports): (Vec<&str>, _, _) =
        (list("host"), list("hostaddr"), list("port"));
    let count = hosts.len().max(addresses.len()).max(1);
    ensure!(
        [0, count].contains(&hosts.len()) && [0, count].contains(&addresses.len()),
        "host has {} entries, but hostaddr has {}",
        hosts.len(),
        addresses.len()
    );
    ensure!([0, 1, count].contains(&ports.len()), "{} ports do not fit {count} hosts", ports.len());
    let server = |index: usize| {
        let port = entry(&ports, if ports.len() == 1 { 0 } else { index });
        let port = port.map_or(Ok(DEFAULT_PORT), str::parse).ok().filter(|port| *port != 0);
        let port = port.context(
            "invalid port number; use 1 to 65535, and percent-encode special characters in the \
             password",
        )?;
        let address = entry(&addresses, index);
        let host =
            entry(&hosts, index).or(address).map_or_else(|| default_host(port), str::to_owned);
        let address =
            address.map(str::parse).transpose().context("hostaddr must be an IP address")?;
        Ok(Server { host, address, port })
    };
    (0..count).map(server).collect()
}

fn entry<'a>(list: &[&'a str], index: usize) -> Option<&'a str> {
    list.get(index).map(|entry| entry.trim()).filter(|entry| !entry.is_empty())
}

fn socket_in(directory: &str, port: u16) -> PathBuf {
    Path::new(directory).join(format!(".s.PGSQL.{port}"))
}

fn default_host(port: u16) -> String {
    let directory = SOCKET_DIRECTORIES.into_iter().find(|it| socket_in(it, port).exists());
    directory.unwrap_or("localhost").to_owned()
}

/// Reads `require_auth`: a list of methods, or of methods that each start with `!`.
fn methods(list: Option<&str>) -> Result<Vec<&'static str>> {
    let Some(list) = list else { return Ok(METHODS.to_vec()) };
    let negation = if list.starts_with('!') { "!" } else { "" };
    let named =
        list.split(',').map(|it| it.strip_prefix(negation).filter(|it| METHODS.contains(it)));
    let named: Vec<&str> = named.collect::<Option<_>>().with_context(|| {
        format!("require_auth must list some of {}, all or none with `!`", METHODS.join(", "))
    })?;
    Ok(METHODS.into_iter().filter(|method| named.contains(method) == negation.is_empty()).collect())
}

#[cfg(test)]
mod tests;
