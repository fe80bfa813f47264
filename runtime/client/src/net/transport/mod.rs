//! Connections over TCP, with or without TLS, and over a node's admin socket.

mod announcement;
mod dial;
mod frames;
mod liveness;
mod meter;
mod receipts;

use std::path::PathBuf;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Endpoint, Error};
use tower::service_fn;

pub use self::announcement::{ANNOUNCEMENT_BYTES_MAX, is_peer_announcement};
#[doc(hidden)]
pub use self::frames::{FrameScanner, FramesSeen};
pub use self::receipts::Receipts;
use super::activity::Activity;
use super::settings::{CLIENT_CONNECT_MAX, CONNECT_MAX, FRAME_BYTES, Traffic};
use crate::admin_socket;
pub use crate::credentials::config::ClientConfig;
use crate::credentials::config::RequestHeaders;

/// How long the reply to a ping may wait behind data while other bytes keep arriving.
const PONG_MAX: Duration = Duration::from_secs(600);

/// A connection to a node, which adds the access token and the namespace to each request.
pub type Channel = InterceptedService<tonic::transport::Channel, RequestHeaders>;

impl ClientConfig {
    /// Connects a client to `endpoint`, or to the admin socket at `socket` if that is given.
    pub async fn dial(&self, endpoint: Endpoint, socket: Option<&str>) -> Result<Channel, Error> {
        let channel = if let Some(path) = socket.map(PathBuf::from) {
            let connector = service_fn(move |_| {
                let path = path.clone();
                async move { admin_socket::connect(&path).await.map(TokioIo::new) }
            });
            endpoint.connect_timeout(CLIENT_CONNECT_MAX).connect_with_connector(connector).await?
        } else {
            let tls = self.tls.clone();
            let connector = service_fn(move |uri| {
                let stream = dial::connect(uri, tls.clone(), CLIENT_CONNECT_MAX);
                async move { stream.await.map(TokioIo::new) }
            });
            endpoint.connect_with_connector(connector).await?
        };
        Ok(Channel::new(channel, self.headers.clone()))
    }

    /// Connects a node or worker. The connection fails when the other side goes silent.
    pub(super) async fn dial_monitored(
        &self,
        endpoint: Endpoint,
        activity: Activity,
        traffic: Traffic,
    ) -> Result<Channel, Error> {
        let endpoint = match traffic {
            Traffic::Raft => announcement::announce_peer(endpoint),
            Traffic::Other => endpoint,
        };
        let tls = self.tls.clone();
        let connector = service_fn(move |uri| {
            let (stream, activity) =
                (dial::connect(uri, tls.clone(), CONNECT_MAX), activity.clone());
            async move { stream.await.map(|it| TokioIo::new(liveness::Monitored::new(it, activity))) }
        });
        let endpoint = endpoint.max_frame_size(FRAME_BYTES).keep_alive_timeout(PONG_MAX);
        Ok(Channel::new(endpoint.connect_with_connector(connector).await?, self.headers.clone()))
    }
}

/// Seeds the jitter that spreads the retries of many processes.
pub(crate) fn retry_seed() -> u64 {
    std::process::id().into()
}
