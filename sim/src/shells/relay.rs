//! A proxy in front of a node's gRPC server that can cut any connection. It runs in the node's
//! process.
//!
//! It also works around madsim-tonic's server, which waits for the first message of each connection
//! before it accepts the next, so that one slow client would block all others.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dtask_core::rng::Rng;
use dtask_proto::v1;
use futures_util::future::join;
use madsim::net::{Endpoint, Receiver, Sender};
use tokio::sync::Notify;
use tonic::codegen::BoxMessage;
use tonic::codegen::http::uri::PathAndQuery;

use super::coverage;
use super::monitor::MonitorHandle;
use super::params::Sabotage;

/// A message of any type on a madsim connection.
type AnyMessage = Box<dyn std::any::Any + Send + Sync>;

/// The open connections of all relays. Clones share them.
#[derive(Clone, Default)]
pub struct OpenStreams(Arc<Mutex<StreamTable>>);

#[derive(Default)]
struct StreamTable {
    next: u64,
    streams: BTreeMap<u64, RelayedStream>,
}

/// An open connection, which carries one gRPC call.
struct RelayedStream {
    from: SocketAddr,
    to: SocketAddr,
    path: Box<str>,
    cut: Arc<Notify>,
}

/// Removes a connection from the list when it is dropped.
struct StreamGuard {
    streams: OpenStreams,
    number: u64,
}

impl OpenStreams {
    fn lock(&self) -> MutexGuard<'_, StreamTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self, stream: RelayedStream) -> StreamGuard {
        let mut open = self.lock();
        open.next += 1;
        let number = open.next;
        open.streams.insert(number, stream);
        StreamGuard { streams: self.clone(), number }
    }

    /// Cuts one open connection, chosen at random.
    pub fn cut_one(&self, witness: &MonitorHandle, rng: &mut Rng) {
        let open = self.lock();
        let place = rng.below(open.streams.len() as u64) as usize;
        let Some((number, stream)) = open.streams.iter().nth(place) else { return };
        let mut books = witness.books();
        books.note(0, "cuts a stream", [*number, 0, 0]);
        books.seen.hit(stream.kind());
        stream.cut.notify_one();
    }

    /// Cuts all connections between two machines.
    pub fn cut_between(&self, one: IpAddr, other: IpAddr) {
        for stream in self.lock().streams.values() {
            let ends = (stream.from.ip(), stream.to.ip());
            if ends == (one, other) || ends == (other, one) {
                stream.cut.notify_one();
            }
        }
    }
}

impl RelayedStream {
    fn kind(&self) -> &'static str {
        if self.path.contains("PeerService") {
            coverage::PEER_STREAM_CUT
        } else if self.path.contains("WorkerService/") {
            coverage::SESSION_CUT
        } else {
            coverage::CALL_CUT
        }
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.streams.lock().streams.remove(&self.number);
    }
}

/// Accepts connections at `public` and relays them to `inner`.
pub async fn serve(
    public: SocketAddr,
    inner: SocketAddr,
    streams: OpenStreams,
    sabotage: Sabotage,
) -> std::io::Result<()> {
    let listener = Endpoint::bind(public).await?;
    loop {
        let (sender, receiver, from) = listener.accept1().await?;
        let streams = streams.clone();
        tokio::spawn(async move {
            let ends = (from, public, inner);
            // A connection that closes before its first message was only madsim-tonic's handshake.
            drop(relay_connection(ends, sender, receiver, &streams, sabotage).await);
        });
    }
}

async fn relay_connection(
    (from, to, inner): (SocketAddr, SocketAddr, SocketAddr),
    sender: Sender,
    mut receiver: Receiver,
    streams: &OpenStreams,
    sabotage: Sabotage,
) -> std::io::Result<()> {
    let first = receiver.recv().await?;
    let cut = Arc::new(Notify::new());
    let stream = RelayedStream { from, to, path: path_of(&first), cut: cut.clone() };
    let _entry = streams.open(stream);
    let server = Endpoint::connect(inner).await?;
    let (onward, back) = server.connect1(inner).await?;
    onward.send(first).await?;
    let both = join(
        pump(receiver, onward, move |message| {
            sabotage != Sabotage::SessionDropsResults || !is_report(message)
        }),
        pump(back, sender, |_| true),
    );
    tokio::select! {
        biased;
        () = cut.notified() => {}
        _ = both => {}
    }
    Ok(())
}

/// Forwards the messages that `passes` accepts, until either end closes.
async fn pump(mut from: Receiver, to: Sender, passes: impl Fn(&AnyMessage) -> bool) {
    loop {
        let message = tokio::select! {
            biased;
            () = to.closed() => return,
            message = from.recv() => message,
        };
        let Ok(message) = message else { return };
        if passes(&message) && to.send(message).await.is_err() {
            return;
        }
    }
}

fn path_of(first: &AnyMessage) -> Box<str> {
    let head = first.downcast_ref::<(PathAndQuery, bool, tonic::Request<BoxMessage>)>();
    head.map_or_else(|| "".into(), |(path, _, _)| path.as_str().into())
}

fn is_report(message: &AnyMessage) -> bool {
    use v1::worker_to_leader::Frame;
    let frame = message.downcast_ref::<v1::WorkerToLeader>().and_then(|it| it.frame.as_ref());
    matches!(frame, Some(Frame::Reports(_)))
}
