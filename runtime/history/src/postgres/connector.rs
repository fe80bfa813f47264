//! Finds a suitable server among the hosts of a URL and connects to it.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, anyhow};
use futures_util::future::BoxFuture;
use sqlx::Row as _;

use super::connection::PgSession;
use super::login::{self, Greeting, LoginRefusal};
use super::relay;
use super::settings::{Login, Server, SessionTarget};
use super::tls::Mode;
use super::transport::{Address, Transport};
use super::url::PostgresUrl;

/// A standby refuses every query if `default_transaction_isolation` is `serializable`.
const PROBE: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
                     SELECT pg_backend_pid(), pg_is_in_recovery(), \
                     current_setting('transaction_read_only') = 'on'";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionPurpose {
    Read,
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerStatus {
    Writable,
    /// A primary with `default_transaction_read_only = on`.
    ReadOnly,
    Standby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suitability {
    Good,
    /// The server is used if no other server is good.
    Fallback,
    Unusable,
}

/// Opens connections for one purpose.
#[derive(Debug)]
pub(crate) struct Connector {
    url: PostgresUrl,
    purpose: ConnectionPurpose,
    /// The last good server is tried first, so that a silent one delays only one connection.
    preferred: AtomicUsize,
}

impl Connector {
    pub(crate) const fn new(url: PostgresUrl, purpose: ConnectionPurpose) -> Self {
        Self { url, purpose, preferred: AtomicUsize::new(0) }
    }

    pub(super) const fn url(&self) -> &PostgresUrl {
        &self.url
    }

    /// Tries each address of each host for up to `connect_timeout`, and fails with the reason for
    /// each. The future is boxed so that it is not compiled again in each crate that awaits it.
    pub(crate) fn connect(&self) -> BoxFuture<'_, sqlx::Result<PgSession>> {
        Box::pin(self.search())
    }

    async fn search(&self) -> sqlx::Result<PgSession> {
        let servers = &self.url.settings.servers;
        let first = self.preferred.load(Ordering::Relaxed);
        let (mut fallback, mut reasons) = (None, Vec::new());
        for index in (first..servers.len()).chain(0..first) {
            let server = &servers[index];
            let mut note = |error: anyhow::Error| {
                let label = if servers.len() > 1 { format!("{server}: ") } else { String::new() };
                reasons.push(format!("{label}{error:#}"));
            };
            let addresses = self.with_timeout(Address::resolve(server)).await;
            for address in addresses.map_err(&mut note).unwrap_or_default() {
                match self.with_timeout(self.probe(server, &address)).await {
                    Err(error) => note(error),
                    Ok((connection, status)) => match self.fit(status) {
                        Suitability::Good => {
                            self.preferred.store(index, Ordering::Relaxed);
                            return Ok(connection);
                        }
                        Suitability::Fallback => fallback = fallback.or(Some(connection)),
                        Suitability::Unusable if status == ServerStatus::Standby => {
                            note(anyhow!("the server is a read-only standby"));
                        }
                        Suitability::Unusable => note(anyhow!(
                            "the database is read-only (default_transaction_read_only is on)"
                        )),
                    },
                }
            }
        }
        reasons.dedup();
        fallback.ok_or_else(|| sqlx::Error::InvalidArgument(reasons.join("; ")))
    }

    fn fit(&self, status: ServerStatus) -> Suitability {
        use ServerStatus::{ReadOnly, Standby, Writable};
        match (self.purpose, self.url.settings.target, status) {
            (ConnectionPurpose::Read, SessionTarget::PreferStandby, Standby) => Suitability::Good,
            (ConnectionPurpose::Read, SessionTarget::PreferStandby, Writable | ReadOnly) => {
                Suitability::Fallback
            }
            (_, _, Writable) | (ConnectionPurpose::Read, SessionTarget::Primary, ReadOnly) => {
                Suitability::Good
            }
            (ConnectionPurpose::Read, SessionTarget::Any, ReadOnly | Standby) => {
                Suitability::Fallback
            }
            (ConnectionPurpose::Read, SessionTarget::Primary, Standby)
            | (ConnectionPurpose::Read, SessionTarget::ReadWrite, ReadOnly | Standby)
            | (ConnectionPurpose::Write, _, ReadOnly | Standby) => Suitability::Unusable,
        }
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let max = self.url.settings.connect_timeout;
        let outcome = tokio::time::timeout(max, work).await;
        outcome.map_err(|_| anyhow!("no response within {} s", max.as_secs()))?
    }

    async fn probe(&self, server: &Server, address: &Address) -> Result<(PgSession, ServerStatus)> {
        let (transport, greeting) = self.log_in(server, address).await?;
        let kept = self.url.settings.statements_kept;
        let (inner, relay) = relay::hand_over(transport.stream, &greeting.messages, kept).await?;
        let mut connection = PgSession::new(inner, relay);
        let row = connection.rows(PROBE).await?.pop().context("the server returned no row")?;
        let has_pooler = greeting.process_id != Some(row.try_get(0)?);
        connection.keeps_statements = !has_pooler && kept > 0;
        let status = match (row.try_get(1)?, row.try_get(2)?) {
            (true, _) => ServerStatus::Standby,
            (false, true) => ServerStatus::ReadOnly,
            (false, false) => ServerStatus::Writable,
        };
        Ok((connection, status))
    }

    async fn log_in(&self, server: &Server, address: &Address) -> Result<(Transport, Greeting)> {
        let login = &self.url.settings.login;
        let texts = [Some(&login.user), Some(&login.database), login.password.as_ref()];
        let has_plus = texts.into_iter().flatten().any(|text| text.contains('+'));
        self.negotiate(server, address, login).await.map_err(|error| {
            match has_plus && error.is::<LoginRefusal>() {
                true => error.context("the login failed (write a space in the URL as %20)"),
                false => error,
            }
        })
    }

    /// With `sslmode=allow` and `prefer`, tries the other kind of connection if a rule of the server
    /// refuses the first. A failed TLS handshake never leads to an unencrypted connection.
    async fn negotiate(
        &self,
        server: &Server,
        address: &Address,
        login: &Login,
    ) -> Result<(Transport, Greeting)> {
        let settings = &*self.url.settings;
        let (tls, mode) = (&settings.tls, settings.tls.mode);
        let mut first = Transport::open(address, &server.host, tls, mode >= Mode::Prefer).await?;
        let error = match login::log_in(&mut first, settings, server, login).await {
            Ok(greeting) => return Ok((first, greeting)),
            Err(error) => error,
        };
        let had_tls = first.certificate.is_some();
        let has_choice = mode == if had_tls { Mode::Prefer } else { Mode::Allow };
        if !(has_choice && error.downcast_ref().is_some_and(LoginRefusal::is_by_rule)) {
            return Err(error);
        }
        let mut second = Transport::open(address, &server.host, tls, !had_tls).await?;
        match login::log_in(&mut second, settings, server, login).await {
            Ok(greeting) => Ok((second, greeting)),
            Err(other) => Err(other.context(format!("{error}; on the second attempt"))),
        }
    }
}
