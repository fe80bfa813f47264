//! The start of a PostgreSQL session: the startup message and authentication.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::settings::{Login, PgSettings, Server};
use super::transport::Transport;
use super::{certificate, files};

/// The limit for all messages of a login together, which normally have less than 1 KiB.
const BYTES_MAX: usize = 1 << 20;

const AUTHENTICATION: u8 = b'R';
const BACKEND_KEY: u8 = b'K';
const ERROR: u8 = b'E';
const NOTICE: u8 = b'N';
const READY: u8 = b'Z';

const AUTHENTICATED: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct LoginRefusal {
    sqlstate: String,
    message: String,
    /// The server had already asked for a password.
    is_after_challenge: bool,
}

impl LoginRefusal {
    /// Whether the server refused before it checked a password, as for a rule in `pg_hba.conf`.
    pub(super) fn is_by_rule(&self) -> bool {
        // PgBouncer reports every refusal as a protocol violation, even that TLS is required.
        !self.is_after_challenge && (self.sqlstate == "28000" || self.sqlstate == "08P01")
    }
}

/// The messages that the server sent after authentication, up to its first `ReadyForQuery`.
pub(super) struct Greeting {
    pub(super) messages: Vec<u8>,
    /// The process id for cancel requests. A pooler reports one of its own.
    pub(super) process_id: Option<i32>,
}

/// Starts a session. Fails with a [`LoginRefusal`] if the server refuses it.
pub(super) async fn log_in(
    transport: &mut Transport,
    settings: &PgSettings,
    server: &Server,
    login: &Login,
) -> Result<Greeting> {
    let parameters = [
        ("user", &*login.user),
        ("database", &login.database),
        ("application_name", &settings.application_name),
        // sqlx relies on these three.
        ("client_encoding", "UTF8"),
        ("DateStyle", "ISO, MDY"),
        ("TimeZone", "UTC"),
    ];
    let options = settings.options.as_deref().map(|options| ("options", options));
    let mut exchange =
        Exchange { transport, out: BytesMut::new(), bytes_left: BYTES_MAX, is_challenged: false };
    frontend::startup_message(parameters.into_iter().chain(options), &mut exchange.out)?;
    exchange.authenticate(settings, server, login).await?;
    let mut greeting = Greeting { messages: Vec::new(), process_id: None };
    loop {
        let (tag, body) = exchange.next().await?;
        ensure!(tag != AUTHENTICATION, "the server asked for a second authentication");
        greeting.messages.push(tag);
        greeting.messages.extend((body.len() as u32 + 4).to_be_bytes());
        greeting.messages.extend(&body);
        match tag {
            BACKEND_KEY => {
                greeting.process_id = body.first_chunk().copied().map(i32::from_be_bytes)
            }
            READY => return Ok(greeting),
            _ => {}
        }
    }
}

struct Exchange<'a> {
    transport: &'a mut Transport,
    /// Messages to send before the next read.
    out: BytesMut,
    bytes_left: usize,
    /// The server has asked for a password.
    is_challenged: bool,
}

impl Exchange<'_> {
    async fn authenticate(
        &mut self,
        settings: &PgSettings,
        server: &Server,
        login: &Login,
    ) -> Result<()> {
        let (code, data) = self.request().await?;
        let method = match code {
            AUTHENTICATED => "none",
            CLEARTEXT => "password",
            MD5 => "md5",
            SASL => "scram-sha-256",
            _ => bail!("the server asks for an unsupported authentication method (code {code})"),
        };
        ensure!(
            settings.methods.contains(&method),
            "the server's authentication method is `{method}`, which require_auth does not allow"
        );
        ensure!(
            code == SASL || !settings.requires_channel_binding,
            "channel_binding=require needs scram-sha-256, but the server's authentication method \
             is `{method}`"
        );
        if code == AUTHENTICATED {
            return Ok(());
        }
        self.is_challenged = true;
        let password = password(settings, server, login)?;
        let password = password.as_bytes();
        match code {
            CLEARTEXT => frontend::password_message(password, &mut self.out)?,
            MD5 => {
                let salt = data.try_into().ok().context("the server sent an invalid MD5 salt")?;
                let hash = md5_hash(login.user.as_bytes(), password, salt);
                frontend::password_message(hash.as_bytes(), &mut self.out)?;
            }
            _ => self.scram(password, &data, settings.requires_channel_binding).await?,
        }
        self.expect(AUTHENTICATED).await.map(drop)
    }

    async fn scram(&mut self, password: &[u8], offered: &[u8], is_bound: bool) -> Result<()> {
        let (mechanism, binding) = if is_bound {
            let certificate = self.transport.certificate.as_deref();
            let certificate = certificate.context("channel_binding=require needs TLS")?;
            let hash = certificate::channel_binding(certificate)
                .context("cannot use the server's certificate for channel binding")?;
            (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
        } else {
            (SCRAM_SHA_256, ChannelBinding::unsupported())
        };
        ensure!(
            offered.split(|byte| *byte == 0).any(|name| name == mechanism.as_bytes()),
            "the server does not offer {mechanism} authentication"
        );
        let mut scram = ScramSha256::new(password, binding);
        frontend::sasl_initial_response(mechanism, scram.message(), &mut self.out)?;
        scram.update(&self.expect(SASL_CONTINUE).await?)?;
        frontend::sasl_response(scram.message(), &mut self.out)?;
        let proof = self.expect(SASL_FINAL).await?;
        scram.finish(&proof).context("the server did not prove that it knows the password")
    }

    async fn expect(&mut self, expected: u32) -> Result<Vec<u8>> {
        let (code, data) = self.request().await?;
        ensure!(code == expected, "the server sent authentication step {code}, not {expected}");
        Ok(data)
    }

    /// The code and data of the next message, which must be an authentication request.
    async fn request(&mut self) -> Result<(u32, Vec<u8>)> {
        let (tag, body) = self.next().await?;
        let request = body.split_first_chunk().filter(|_| tag == AUTHENTICATION);
        let (code, data) = request.context("the server does not speak PostgreSQL's protocol")?;
        Ok((u32::from_be_bytes(*code), data.to_vec()))
    }

    /// The tag and body of the next message that is not a notice.
    async fn next(&mut self) -> Result<(u8, Vec<u8>)> {
        const LOST: &str = "the connection ended during the login";
        let stream = &mut self.transport.stream;
        stream.write_all(&self.out.split()).await.context(LOST)?;
        stream.flush().await.context(LOST)?;
        loop {
            let tag = stream.read_u8().await.context(LOST)?;
            let length = stream.read_u32().await.context(LOST)? as usize;
            ensure!(
                (4..=self.bytes_left).contains(&length),
                "the server does not speak PostgreSQL's protocol"
            );
            self.bytes_left -= length;
            let mut body = vec![0; length - 4];
            stream.read_exact(&mut body).await.context(LOST)?;
            match tag {
                NOTICE => {}
                ERROR => {
                    bail!(LoginRefusal {
                        sqlstate: field(&body, b'C'),
                        message: field(&body, b'M'),
                        is_after_challenge: self.is_challenged
                    })
                }
                _ => return Ok((tag, body)),
            }
        }
    }
}

/// A field of an `ErrorResponse`.
fn field(body: &[u8], code: u8) -> String {
    let text = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[code]));
    String::from_utf8_lossy(text.unwrap_or_default()).into_owned()
}

fn password(settings: &PgSettings, server: &Server, login: &Login) -> Result<String> {
    if let Some(password) = &login.password {
        return Ok(password.clone());
    }
    let mut hosts = vec![&*server.host];
    hosts.extend(server.socket().map(|_| "localhost"));
    let port = server.port.to_string();
    let mut error = None;
    for path in &settings.password_files {
        match files::password(path, &hosts, [&port, &login.database, &login.user]) {
            Ok(Some(password)) => return Ok(password),
            Ok(None) => {}
            Err(unusable) => error = error.or(Some(unusable)),
        }
    }
    let missing = "the server asks for a password, and neither the URL, PGPASSWORD nor the password \
                   file has one";
    Err(error.map_or_else(|| anyhow::anyhow!(missing), |error| error.context(missing)))
}
