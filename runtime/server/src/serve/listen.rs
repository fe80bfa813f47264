//! A node's listen addresses: resolving, checking and binding them.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};

use dtask_client::address;

use super::error::{ServeError, option};

/// Where a node listens for one protocol.
#[derive(Debug)]
pub enum Listen {
    /// A `host:port`. Port 0 picks any free port.
    Address(String),
    Bound(TcpListener),
}

impl Listen {
    /// Refuses an address other than loopback, unless `allow_remote` is set.
    pub(super) fn check(
        &self,
        option_name: &'static str,
        allow_remote: bool,
    ) -> Result<(), ServeError> {
        let addresses: Vec<SocketAddr> = match self {
            Self::Bound(listener) => listener.local_addr().into_iter().collect(),
            Self::Address(address) => resolve(option_name, address)?,
        };
        match addresses.iter().find(|address| !address.ip().is_loopback()) {
            Some(address) if !allow_remote => Err(option(
                option_name,
                format!(
                    "{address} is reachable from other machines, but authentication is not \
                     enabled; pass --cluster-key FILE (create one with `dtask cluster key FILE`), \
                     listen on 127.0.0.1, or pass --insecure on a trusted network"
                ),
            )),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn address(&self) -> String {
        match self {
            Self::Address(address) => address.clone(),
            Self::Bound(listener) => {
                listener.local_addr().map_or_else(|_| String::new(), |address| address.to_string())
            }
        }
    }

    pub(super) fn check_free(&self, option: &'static str) -> Result<(), ServeError> {
        match self {
            Self::Address(address) => Self::Address(address.clone()).bind(option).map(drop),
            Self::Bound(_) => Ok(()),
        }
    }

    /// Binds the address if necessary. Returns the non-blocking listener and its actual address.
    pub(super) fn bind(
        self,
        option: &'static str,
    ) -> Result<(TcpListener, SocketAddr), ServeError> {
        let (listener, address) = match self {
            Self::Bound(listener) => (Ok(listener), String::new()),
            Self::Address(address) => (TcpListener::bind(&*resolve(option, &address)?), address),
        };
        let port = |source| ServeError::Port { option, address: address.clone(), source };
        let listener = listener.map_err(port)?;
        let bound = listener.local_addr().map_err(port)?;
        listener.set_nonblocking(true).map_err(port)?;
        Ok((listener, bound))
    }
}

/// A malformed address is a usage error. A name that does not resolve may resolve later, for example
/// once the machine's network is up.
fn resolve(name: &'static str, address: &str) -> Result<Vec<SocketAddr>, ServeError> {
    if !address::is_valid(address) {
        return Err(option(name, format!("invalid address {address}; use HOST:PORT")));
    }
    let unresolved =
        |source| ServeError::Unresolved { option: name, address: address.to_owned(), source };
    Ok(address.to_socket_addrs().map_err(unresolved)?.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresolved_name_exits_with_1_and_malformed_address_with_2() {
        let error = |address: &str| {
            Listen::Address(address.to_owned()).check("--grpc", true).expect_err("it is unusable")
        };
        // The resolver rejects an empty label without sending a query.
        let unresolved = error("node..invalid:7100");
        assert_eq!(unresolved.exit_code(), 1, "{unresolved}");
        assert!(unresolved.to_string().contains("cannot resolve node..invalid:7100"));
        assert_eq!(error("localhost").exit_code(), 2);
    }

    #[test]
    fn taken_port_is_named_with_its_option() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = taken.local_addr().expect("it is bound").to_string();
        let error = Listen::Address(address.clone()).bind("--grpc").expect_err("it is taken");
        let text = error.to_string();
        assert!(text.contains(&format!("--grpc {address}")) && text.contains("another"), "{text}");
    }
}
