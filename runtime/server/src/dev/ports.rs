//! Binds the ports of `dtask dev`. It never moves to a free one, because its clients would then
//! reach whatever listens on the usual port, such as the cluster of another project.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use crate::serve::ServeError;

/// Binds `count` ascending ports.
pub(super) fn bind(
    option: &'static str,
    requested: &str,
    count: u32,
) -> Result<Vec<TcpListener>, ServeError> {
    let mut address = first(option, requested)?;
    let mut sockets = Vec::new();
    for _ in 0..count {
        let refused = |source: std::io::Error| match source.kind() {
            ErrorKind::AddrInUse => ServeError::DevPortInUse { option, address },
            _ => ServeError::Port { option, address: address.to_string(), source },
        };
        sockets.push(TcpListener::bind(address).map_err(refused)?);
        if address.port() != 0 {
            address.set_port(address.port().wrapping_add(1).max(1));
        }
    }
    Ok(sockets)
}

fn first(option: &'static str, address: &str) -> Result<SocketAddr, ServeError> {
    let found = address.to_socket_addrs().map(|mut found| found.next());
    found.ok().flatten().ok_or_else(|| ServeError::Option {
        option,
        detail: format!("invalid address {address}; use HOST:PORT"),
    })
}
