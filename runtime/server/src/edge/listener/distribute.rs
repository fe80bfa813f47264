//! Accepts the connections of one port, and hands them to the I/O threads in rotation.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::select_all;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::edge::connections::{self, ConnectionLimiter, LimitedStream};
use crate::edge::tls::ServerTls;
use crate::threads::Spawner;

/// The accepted connections that can wait for one thread. A thread with a full queue is skipped.
const QUEUED_MAX: usize = 32;
/// The same with TLS, where each waits for the handshakes of all before it (P11.5).
const QUEUED_TLS_MAX: usize = 2;

/// Runs until it is dropped. Each thread comes with a function, which is called on that thread with
/// each of its connections and must not block.
pub(super) async fn distribute<F: Fn(LimitedStream) + Send + 'static>(
    listener: TcpListener,
    limiter: &Arc<ConnectionLimiter>,
    threads: Vec<(&Spawner, F)>,
) -> Infallible {
    let is_secured = limiter.authenticator().tls().is_some();
    let mut queues = Vec::new();
    for (thread, serve) in threads {
        let (queue, waiting) = mpsc::channel(if is_secured { QUEUED_TLS_MAX } else { QUEUED_MAX });
        thread.spawn_essential(receive(waiting, serve));
        queues.push(queue);
    }
    loop {
        // This prefers the first queue that has capacity.
        let slots = queues.iter().cloned().map(mpsc::Sender::reserve_owned).map(Box::pin);
        let (slot, position, _) = select_all(Vec::from_iter(slots)).await;
        // A queue closes only when the node stops.
        let Ok(slot) = slot else { return std::future::pending().await };
        slot.send(connections::accept(&listener, limiter).await);
        queues.rotate_left(position + 1);
    }
}

async fn receive(mut waiting: mpsc::Receiver<LimitedStream>, serve: impl Fn(LimitedStream)) {
    while let Some(mut stream) = waiting.recv().await {
        // P11.5: while handshakes are queued, new clients wait in the kernel's backlog. If they
        // were all accepted, each would get its reply after it had given up.
        drop(ServerTls::handshake_permit().await);
        if stream.move_to_this_thread() {
            serve(stream);
        }
    }
}
