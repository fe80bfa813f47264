//! Opens a connection to whichever address of a host name answers first (RFC 8305).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::Uri;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};

use crate::credentials::tls::ClientTls;

/// The head start of each address over the next one.
const HEAD_START: Duration = Duration::from_millis(200);
/// All addresses are tried within this time. That leaves the last one two round trips of 300 ms,
/// for TCP and TLS, before the shortest connect timeout of 1 second.
const ALL_STARTED: Duration = Duration::from_millis(350);
const DEFAULT_PORT: u16 = 80;

/// A connection with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Connects to the host of `uri`, with TLS if `tls` is given. `limit` starts once the
/// name is resolved, and includes the handshake: a frozen node still accepts TCP connections.
pub(super) async fn connect(
    uri: Uri,
    tls: Option<Arc<ClientTls>>,
    limit: Duration,
) -> io::Result<Box<dyn Stream>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(DEFAULT_PORT);
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    let open = |address| open(address, tls.clone());
    tokio::time::timeout(limit, race(&addresses, open)).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "timed out while connecting"))
    })
}

async fn open(address: SocketAddr, tls: Option<Arc<ClientTls>>) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    if let Some(tls) = tls {
        return Ok(Box::new(tls.connect(stream).await?));
    }
    Ok(Box::new(stream))
}

/// Starts one attempt after another without giving up the earlier ones.
async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: &[SocketAddr],
    open: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let gaps = u32::try_from(addresses.len().saturating_sub(1)).unwrap_or(u32::MAX);
    let head_start = HEAD_START.min(ALL_STARTED / gaps.max(1));
    let (mut waiting, mut attempts) = (addresses.iter(), FuturesUnordered::new());
    let mut failures = Vec::new();
    loop {
        attempts.extend(waiting.next().copied().map(&open));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => failures.push(error),
                None => break,
            },
            () = tokio::time::sleep(head_start), if waiting.len() > 0 => {}
        }
    }
    let failure = failures.into_iter().max_by_key(significance);
    Err(failure.unwrap_or_else(|| io::Error::other("the host name has no address")))
}

/// Orders the errors of a name's addresses. A refusal is reported only if nothing listens at any
/// address to which this machine has a route (P3.10).
fn significance(error: &io::Error) -> u8 {
    match error.kind() {
        io::ErrorKind::NetworkUnreachable | io::ErrorKind::AddrNotAvailable => 0,
        io::ErrorKind::ConnectionRefused => 1,
        // A rejected certificate.
        io::ErrorKind::InvalidData => 3,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, InvalidData, NetworkUnreachable};
    use tokio::time::{sleep, timeout};

    use super::*;

    const SILENT: (u64, Option<io::ErrorKind>) = (3_600_000, None);

    /// Races addresses that each end after some milliseconds, with or without an error. Returns the
    /// winner's position.
    async fn run(plan: &[(u64, Option<io::ErrorKind>)]) -> Result<u16, io::ErrorKind> {
        let ports = 0..plan.len() as u16;
        let addresses: Vec<_> = ports.map(|port| SocketAddr::from(([0; 4], port))).collect();
        let open = |address: SocketAddr| async move {
            let (delay, error) = plan[usize::from(address.port())];
            sleep(Duration::from_millis(delay)).await;
            error.map_or(Ok(address.port()), |kind| Err(kind.into()))
        };
        let raced = timeout(Duration::from_secs(30), race(&addresses, open)).await;
        raced.expect("an address answers").map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_are_passed_over() {
        assert_eq!(run(&[SILENT, (0, Some(ConnectionRefused)), SILENT, (0, None)]).await, Ok(3));
    }

    #[tokio::test]
    async fn distant_address_is_not_abandoned_for_a_silent_one() {
        assert_eq!(run(&[(300, None), SILENT]).await, Ok(0));
    }

    #[tokio::test]
    async fn refusal_is_reported_only_if_no_routable_address_did_anything_else() {
        let [refused, reset, unroutable] =
            [ConnectionRefused, ConnectionReset, NetworkUnreachable].map(|kind| (0, Some(kind)));
        assert_eq!(run(&[refused, unroutable]).await, Err(ConnectionRefused));
        assert_eq!(run(&[reset, refused]).await, Err(ConnectionReset));
    }

    #[tokio::test]
    async fn tls_error_is_reported_instead_of_a_refusal() {
        let (tls, refused) = ((0, Some(InvalidData)), (0, Some(ConnectionRefused)));
        assert_eq!(run(&[tls, refused]).await, Err(InvalidData));
        assert_eq!(run(&[refused, tls]).await, Err(InvalidData));
    }
}
