//! How a node reaches another, and the sizes that every connection uses.

mod activity;
#[cfg(not(madsim))]
mod dial;
#[cfg(not(madsim))]
mod frames;
#[cfg(not(madsim))]
mod liveness;
#[cfg(not(madsim))]
mod meter;
#[cfg(not(madsim))]
mod receipts;

pub use activity::Activity;
#[cfg(not(madsim))]
pub use receipts::Receipts;

use std::time::Duration;

use futures_util::future::BoxFuture;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::cause::cause;

/// A connection to a node. What goes over it carries this process's token, if it has one.
#[cfg(not(madsim))]
pub type Channel = tonic::service::interceptor::InterceptedService<
    tonic::transport::Channel,
    crate::credentials::identity::Bearer,
>;

/// A connection to a node.
#[cfg(madsim)]
pub type Channel = tonic::transport::Channel;

/// Connects a client, with TLS if this process has an identity.
#[cfg(not(madsim))]
pub async fn reach(endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
    let connect = |uri| async move {
        dial::connect(uri, CLIENT_CONNECT_MAX).await.map(hyper_util::rt::TokioIo::new)
    };
    let channel = endpoint.connect_with_connector(tower::service_fn(connect)).await?;
    Ok(Channel::new(channel, crate::credentials::identity::Bearer))
}

/// Connects a node or worker. The connection fails when the other side goes silent.
#[cfg(not(madsim))]
async fn reach_monitored(
    endpoint: Endpoint,
    activity: Activity,
) -> Result<Channel, tonic::transport::Error> {
    let connect = move |uri| {
        let activity = activity.clone();
        async move {
            let stream = dial::connect(uri, CONNECT_MAX).await?;
            let stream = liveness::Monitored::new(stream, activity);
            Ok::<_, std::io::Error>(hyper_util::rt::TokioIo::new(stream))
        }
    };
    let endpoint = endpoint.max_frame_size(FRAME_BYTES).keep_alive_timeout(PONG_MAX);
    let channel = endpoint.connect_with_connector(tower::service_fn(connect)).await?;
    Ok(Channel::new(channel, crate::credentials::identity::Bearer))
}

/// Connects to a node's admin socket.
#[cfg(not(madsim))]
pub async fn reach_socket(
    endpoint: &Endpoint,
    path: &str,
) -> Result<Channel, tonic::transport::Error> {
    use crate::admin_socket;
    use crate::credentials::identity;

    let path = std::path::PathBuf::from(path);
    let connect = move |_| {
        let path = path.clone();
        async move { admin_socket::connect(&path).await.map(hyper_util::rt::TokioIo::new) }
    };
    let endpoint = endpoint.clone().connect_timeout(CLIENT_CONNECT_MAX);
    let channel = endpoint.connect_with_connector(tower::service_fn(connect)).await?;
    Ok(Channel::new(channel, identity::Bearer))
}

/// Connects over the simulated net.
#[cfg(madsim)]
pub async fn reach(endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
    endpoint.clone().connect_timeout(CLIENT_CONNECT_MAX).connect().await
}

/// The simulated net has no limit on bandwidth.
#[cfg(madsim)]
async fn reach_monitored(
    endpoint: Endpoint,
    _: Activity,
) -> Result<Channel, tonic::transport::Error> {
    let endpoint = endpoint.connect_timeout(CONNECT_MAX).keep_alive_timeout(KEEP_ALIVE_WAIT);
    endpoint.connect().await
}

/// Before the path of an admin socket that stands in the place of a node's address.
pub const SOCKET: &str = "unix://";

/// That path, if the address is one.
pub fn socket_of(address: &str) -> Option<&str> {
    address.strip_prefix(SOCKET)
}

/// HTTP/2 windows: a full batch is under way without waiting for an update.
pub const WINDOW_BYTES: u32 = 8 << 20;
/// HTTP/2 frames. Each is a system call, and at the usual 16 KiB an entry is a dozen of them.
pub const FRAME_BYTES: u32 = 128 << 10;
/// A connection that cannot be made within this counts as refused.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The same limit for the command line and the Rust SDK's client.
const CLIENT_CONNECT_MAX: Duration = Duration::from_secs(2);
/// A connection on which nothing arrives is probed after this long, so that a frozen process or a
/// vanished machine is noticed.
const KEEP_ALIVE_AFTER: Duration = Duration::from_millis(500);
/// It is given up when nothing at all arrives for this much longer: one and a half times the longest
/// election timeout, so that a leader which is given up has been deposed, and one that is only slow
/// keeps its workers.
const KEEP_ALIVE_WAIT: Duration = Duration::from_millis(1_500);
/// How long the reply to a probe may wait behind data while other bytes keep arriving.
#[cfg(not(madsim))]
const PONG_MAX: Duration = Duration::from_secs(600);

/// Connects to `host:port`. The name is resolved at each call: a machine may come back under
/// another address.
pub fn connect(address: &str) -> BoxFuture<'_, Result<Channel, Status>> {
    connect_with(address, Activity::default())
}

/// Like [`connect`], and reports to `activity` when the connection moves bulk data.
pub fn connect_with(address: &str, activity: Activity) -> BoxFuture<'_, Result<Channel, Status>> {
    // Boxed: else whoever awaits it carries room for a handshake, and compiles HTTP/2 once more.
    Box::pin(open(address, activity))
}

async fn open(address: &str, activity: Activity) -> Result<Channel, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Status::invalid_argument(format!("invalid address {address:?}: {error}")))?
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE_AFTER)
        .keep_alive_while_idle(true);
    reach_monitored(endpoint, activity).await.map_err(|error| Status::unavailable(cause(&error)))
}

/// What a node said, or what its silence means: a closed door sends those away who do not encrypt, for a
/// reason that only HTTP/2 has a word for.
pub fn said(status: &Status) -> &str {
    if is_closed(status) {
        "the node requires authentication; pass --access FILE or --cluster-key FILE"
    } else {
        status.message()
    }
}

/// Whether the door is closed to a process without an identity.
pub fn is_closed(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.details().is_empty()
}
