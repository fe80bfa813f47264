//! Binds the ports of `dtask dev`. A default port that is in use is replaced by the next free one.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use super::DevAddress;
use crate::serve::ServeError;

/// The most ports in use that are skipped.
const TRIES: u16 = 100;

/// Binds `count` ascending ports.
pub(super) fn bind(
    option: &'static str,
    requested: &DevAddress,
    count: u32,
) -> Result<Vec<TcpListener>, ServeError> {
    let mut address = first(option, &requested.address)?;
    let mut sockets = Vec::new();
    let mut tries = 0;
    while sockets.len() < count as usize {
        match TcpListener::bind(address) {
            Ok(socket) => sockets.push(socket),
            Err(error)
                if requested.movable && error.kind() == ErrorKind::AddrInUse && tries < TRIES =>
            {
                tries += 1;
            }
            Err(source) => {
                return Err(ServeError::Port { option, address: address.to_string(), source });
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_port_in_use_is_skipped_but_an_explicit_one_fails() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = taken.local_addr().expect("it is bound").to_string();
        let mut requested = DevAddress { address, movable: true };
        let sockets = bind("--grpc", &requested, 1).expect("some port is free");
        assert_ne!(sockets[0].local_addr().ok(), taken.local_addr().ok());
        requested.movable = false;
        let error = bind("--grpc", &requested, 1).expect_err("it is taken").to_string();
        assert!(error.contains(&requested.address), "{error}");
    }
}
