//! Hands an authenticated session to sqlx, which can only use sockets that it opens itself.
//!
//! sqlx connects to a Unix socket that accepts one connection and exists only for that moment. It
//! identifies itself with a random user name, so no other process can take over the session. A task
//! then copies bytes in both directions.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::transport::ByteStream;

/// The buffer for each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The limit for sqlx's startup message, which includes `PGOPTIONS`.
const STARTUP_BYTES_MAX: u32 = 256 << 10;
const AUTHENTICATION_OK: [u8; 9] = [b'R', 0, 0, 0, 8, 0, 0, 0, 0];

/// The copying task. Dropping it closes the connection, even if the server has stopped reading.
#[derive(Debug)]
pub(super) struct SocketRelay(JoinHandle<()>);

impl SocketRelay {
    /// Waits until both sides have closed the connection.
    pub(super) async fn finish(mut self) {
        let _or_cancelled = (&mut self.0).await;
    }
}

impl Drop for SocketRelay {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Connects sqlx to `server`, which has sent `greeting` after authentication.
pub(super) async fn hand_over(
    mut server: Box<dyn ByteStream>,
    greeting: &[u8],
    statements_kept: usize,
) -> Result<(PgConnection, SocketRelay)> {
    // An abstract socket needs no writable directory, but only Linux has them.
    let directory = SocketDirectory::new(!dtask_client::platform::is_portable())?;
    let (connection, mut client) = pair(&directory, greeting, statements_kept).await?;
    let task = tokio::spawn(async move {
        let copy =
            copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES);
        if let Err(error) = copy.await {
            tracing::debug!(%error, "a connection to the history database failed");
        }
    });
    Ok((connection, SocketRelay(task)))
}

/// A sqlx connection that has received `greeting`, and the other end of its socket.
async fn pair(
    directory: &SocketDirectory,
    greeting: &[u8],
    statements_kept: usize,
) -> Result<(PgConnection, UnixStream)> {
    let listener = UnixListener::bind(directory.path.join(".s.PGSQL.1"))
        .context("cannot create a local Unix socket")?;
    let secret = Uuid::new_v4().simple().to_string();
    let options = PgConnectOptions::new_without_pgpass()
        .socket(&directory.path)
        .port(1)
        .username(&secret)
        .ssl_mode(PgSslMode::Disable)
        .statement_cache_capacity(statements_kept);
    tokio::try_join!(async { Ok(options.connect().await?) }, accept(listener, &secret, greeting))
}

async fn accept(listener: UnixListener, secret: &str, greeting: &[u8]) -> Result<UnixStream> {
    let (mut client, _) = listener.accept().await?;
    let length = client.read_u32().await?.clamp(4, STARTUP_BYTES_MAX);
    let mut startup = vec![0; length as usize - 4];
    client.read_exact(&mut startup).await?;
    ensure!(
        startup.split(|byte| *byte == 0).any(|field| field == secret.as_bytes()),
        "another process connected to DTask's local Unix socket"
    );
    client.write_all(&[&AUTHENTICATION_OK, greeting].concat()).await?;
    Ok(client)
}

/// Where the socket is: a prefix in the abstract namespace, or a private temporary directory.
struct SocketDirectory {
    path: PathBuf,
    is_abstract: bool,
}

impl SocketDirectory {
    fn new(is_abstract: bool) -> Result<Self> {
        let name = format!("dtask-{:016x}", Uuid::new_v4().as_u64_pair().1);
        if is_abstract {
            return Ok(Self { path: format!("\0{name}").into(), is_abstract });
        }
        let path = std::env::temp_dir().join(name);
        let created = DirBuilder::new().mode(0o700).create(&path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self { path, is_abstract })
    }
}

impl Drop for SocketDirectory {
    fn drop(&mut self) {
        if !self.is_abstract
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::debug!(%error, path = %self.path.display(), "cannot remove a directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: [u8; 6] = [b'Z', 0, 0, 0, 5, b'I'];

    #[tokio::test]
    async fn socket_in_a_directory_works_and_is_removed() {
        let directory = SocketDirectory::new(false).expect("a directory");
        pair(&directory, &READY, 0).await.expect("sqlx connects");
        let path = directory.path.clone();
        drop(directory);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn client_without_the_secret_gets_nothing() {
        let directory = SocketDirectory::new(false).expect("a directory");
        let path = directory.path.join("socket");
        let listener = UnixListener::bind(&path).expect("a socket");
        let mut client = UnixStream::connect(&path).await.expect("connected");
        client.write_all(b"\0\0\0\x0fuser\0guess\0").await.expect("sent");
        accept(listener, "secret", &READY).await.expect_err("refused");
        assert_eq!(client.read(&mut [0; 16]).await.expect("closed"), 0);
    }
}
