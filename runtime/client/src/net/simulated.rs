//! Connections over madsim's network, without TLS, credentials, Unix sockets or a bandwidth limit.

pub use tonic::transport::Channel;
use tonic::transport::{Endpoint, Error};

use super::activity::Activity;
use super::settings::{CLIENT_CONNECT_MAX, CONNECT_MAX, KEEP_ALIVE_WAIT, Traffic};

/// Simulated clients have no credentials or namespace.
#[derive(Clone, Debug, Default)]
pub struct ClientConfig {}

impl ClientConfig {
    pub(crate) async fn dial(&self, endpoint: Endpoint, _: Option<&str>) -> Result<Channel, Error> {
        endpoint.connect_timeout(CLIENT_CONNECT_MAX).connect().await
    }

    pub(super) async fn dial_monitored(
        &self,
        endpoint: Endpoint,
        _: Activity,
        _: Traffic,
    ) -> Result<Channel, Error> {
        endpoint.connect_timeout(CONNECT_MAX).keep_alive_timeout(KEEP_ALIVE_WAIT).connect().await
    }
}

/// A simulation must not depend on the id of the process that runs it.
pub(crate) const fn retry_seed() -> u64 {
    1
}
