//! The three inboxes of the event loop, and the order in which a turn serves them.
//!
//! Peers and completions come first, then workers, then callers. Each inbox has its own capacity
//! and its own budget per turn, so a flood in one neither blocks nor starves another. The first two
//! are FIFO, and callers are served fairly by principal. A channel wakes its receiver only if that
//! waits, so senders on other threads cause at most one wake-up per turn.

use std::task::{Context, Poll};

use dtask_core::api::Request;
use dtask_core::fair_queue::{FairQueue, Principal};
use dtask_core::frame::WorkerFrame;
use dtask_core::node::Input;
use tokio::sync::mpsc;

use super::{HostMessage, NodeStopped};

/// The capacity of each channel, which is tens of milliseconds of work for the node.
const CHANNEL_MAX: usize = 8_192;
/// The requests in the fair queue. It is twice the calls that one principal's memory quota allows,
/// so that one principal cannot make the others wait in the FIFO channel.
const CALLERS_MAX: usize = 65_536;
/// The cost that one turn takes from each inbox. The unit is roughly one microsecond of CPU time.
const TURN_COST_MAX: u64 = 16_000;
/// The cost of a message without a list. A turn takes at most 2,000 of them from each inbox.
const MESSAGE_COST: u64 = 8;
/// The cost of a message that makes the node scan or update an index.
const SCAN_COST: u64 = 128;
const QUANTUM: u64 = 512;

#[derive(Debug)]
pub(super) struct Senders {
    peers: mpsc::Sender<HostMessage>,
    workers: mpsc::Sender<HostMessage>,
    callers: mpsc::Sender<HostMessage>,
}

/// The messages that wait for the event loop.
#[derive(Debug)]
pub struct Arrivals {
    peers: mpsc::Receiver<HostMessage>,
    workers: mpsc::Receiver<HostMessage>,
    callers: mpsc::Receiver<HostMessage>,
    /// The requests that were taken from `callers`. A principal's reserved requests, such as
    /// cancels, have their own key, so they wait neither for its submits nor for others' cancels.
    requests: FairQueue<(Principal, bool), HostMessage>,
}

pub(super) fn channels() -> (Senders, Arrivals) {
    let [(to_peers, peers), (to_workers, workers), (to_callers, callers)] =
        [CHANNEL_MAX; 3].map(mpsc::channel);
    let senders = Senders { peers: to_peers, workers: to_workers, callers: to_callers };
    (senders, Arrivals { peers, workers, callers, requests: FairQueue::new(QUANTUM) })
}

impl Senders {
    /// The inbox for `message`. All messages of a worker's session use one, and so stay in order.
    pub(super) const fn of(&self, message: &HostMessage) -> &mpsc::Sender<HostMessage> {
        match message {
            HostMessage::Request { .. } | HostMessage::Input(Input::Request { .. }) => {
                &self.callers
            }
            // Callers decide how many of the last three there are, so they must not delay peers.
            // An `Abandon` can overtake its request, which is then dropped for its closed channel.
            HostMessage::SessionOpened { .. }
            | HostMessage::Input(
                Input::Worker { .. }
                | Input::WorkerBehind { .. }
                | Input::WorkerDisconnected { .. }
                | Input::Abandon { .. }
                | Input::OutputConsumed { .. }
                | Input::HistoryWanted { .. },
            ) => &self.workers,
            HostMessage::Input(
                Input::Wake
                | Input::Flush
                | Input::Shutdown
                | Input::MemoryShort { .. }
                | Input::Persisted { .. }
                | Input::Peer(_)
                | Input::PeerUnreachable { .. }
                | Input::PeerRefused { .. }
                | Input::SnapshotSent { .. }
                | Input::SnapshotWritten { .. }
                | Input::SnapshotSaved { .. }
                | Input::HistoryReady { .. }
                | Input::HistoryStored { .. }
                | Input::HistoryFailed { .. }
                | Input::HistorySeen { .. }
                | Input::HistoryForeign { .. },
            ) => &self.peers,
        }
    }

    pub(super) async fn send(&self, message: HostMessage) -> Result<(), NodeStopped> {
        self.of(&message).send(message).await.map_err(|_| NodeStopped)
    }
}

impl Arrivals {
    /// Waits for the next message. Returns `None` once every handle is dropped. It is cancel-safe.
    pub async fn recv(&mut self) -> Option<HostMessage> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    #[cfg(all(test, not(madsim)))]
    pub(crate) fn blocking_recv(&mut self) -> Option<HostMessage> {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime without drivers starts").block_on(self.recv())
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<HostMessage>> {
        let mut closed = true;
        for channel in [&mut self.peers, &mut self.workers] {
            match channel.poll_recv(context) {
                Poll::Ready(Some(message)) => return Poll::Ready(Some(message)),
                polled => closed &= polled.is_ready(),
            }
        }
        match self.requests.pop() {
            Some((_, _, message)) => Poll::Ready(Some(message)),
            None => match self.callers.poll_recv(context) {
                Poll::Ready(None) if !closed => Poll::Pending,
                polled => polled,
            },
        }
    }

    /// Passes the messages of one turn to `feed`, without waiting.
    pub fn take_turn(&mut self, mut feed: impl FnMut(HostMessage)) {
        for channel in [&mut self.peers, &mut self.workers] {
            let mut spent = 0;
            while spent < TURN_COST_MAX
                && let Ok(message) = channel.try_recv()
            {
                spent += cost(&message);
                feed(message);
            }
        }
        while self.requests.len() < CALLERS_MAX
            && let Ok(message) = self.callers.try_recv()
        {
            self.requests.push(key(&message), cost(&message), message);
        }
        let mut spent = 0;
        while spent < TURN_COST_MAX
            && let Some((_, cost, message)) = self.requests.pop()
        {
            spent += cost;
            feed(message);
        }
    }
}

fn key(message: &HostMessage) -> (Principal, bool) {
    let HostMessage::Request { request, by, .. } = message else {
        return (Principal::Reserved, true);
    };
    let is_reserved = matches!(request, Request::Members(_) | Request::Transfer { .. })
        || matches!(request, Request::Mutate(mutation) if mutation.is_reserved());
    (by.principal.clone(), is_reserved)
}

/// The cost of feeding `message` to the node. A submit is only queued at that point, and the leader
/// charges the cost of planning it to its own budget (P8.4).
fn cost(message: &HostMessage) -> u64 {
    let items = |count: usize| MESSAGE_COST * count.max(1) as u64;
    match message {
        HostMessage::Request { request, .. } => match request {
            Request::Submit(tasks) | Request::Resubmit(tasks) => items(tasks.len() / 32),
            Request::Results(tasks) => items(tasks.len() / 16),
            Request::Tasks { limit, .. } | Request::Upcoming { limit, .. } => {
                SCAN_COST + u64::from(*limit)
            }
            Request::Queues { .. }
            | Request::Calendars { with_uses: true, .. }
            | Request::Workers
            | Request::Troubles => SCAN_COST,
            _ => MESSAGE_COST,
        },
        HostMessage::Input(Input::Worker { frame, .. }) => match frame {
            WorkerFrame::Hello(hello) => SCAN_COST + hello.tokens.len() as u64,
            WorkerFrame::Heartbeat { tokens, .. } => items(tokens.len() / 8),
            WorkerFrame::Started(attempts) => items(attempts.len() / 8),
            WorkerFrame::Reports(reports) => items(reports.len() / 2),
            WorkerFrame::Writes(writes) => items(writes.len() / 2),
            WorkerFrame::Progress(attempts) => items(attempts.len() / 2),
            WorkerFrame::Output { .. } | WorkerFrame::Save { .. } | WorkerFrame::Draining => {
                MESSAGE_COST
            }
        },
        HostMessage::Input(Input::WorkerDisconnected { .. }) => SCAN_COST,
        HostMessage::Input(_) | HostMessage::SessionOpened { .. } => MESSAGE_COST,
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::api::{Mutation, Requester};
    use dtask_core::id::{NodeId, SessionId, Ticket};
    use tokio::sync::oneshot;

    use super::*;
    use crate::host::inbox::ReplySender;

    fn request(ticket: u64, connection: u64, request: Request) -> HostMessage {
        let by = Requester { actor: None, principal: Principal::Connection(connection) };
        let reply_to = ReplySender::Once(oneshot::channel().0);
        HostMessage::Request { ticket: Ticket(ticket), request, by, reply_to }
    }

    fn turn(arrivals: &mut Arrivals) -> Vec<HostMessage> {
        let mut fed = Vec::new();
        arrivals.take_turn(|message| fed.push(message));
        fed
    }

    fn tickets(fed: Vec<HostMessage>) -> Vec<u64> {
        let ticket = |message| match message {
            HostMessage::Request { ticket, .. } => Some(ticket.0),
            _ => None,
        };
        fed.into_iter().filter_map(ticket).collect()
    }

    #[test]
    fn full_inboxes_neither_block_peers_nor_starve_each_other() {
        let (senders, mut arrivals) = channels();
        let send = |message| senders.of(&message).try_send(message).is_ok();
        while send(request(0, 1, Request::Barrier)) {}
        while send(HostMessage::Input(Input::WorkerDisconnected { session: SessionId(1) })) {}
        assert!(send(HostMessage::Input(Input::PeerUnreachable { to: NodeId(2) })));
        let fed = turn(&mut arrivals);
        assert!(matches!(fed[0], HostMessage::Input(Input::PeerUnreachable { .. })));
        assert!(matches!(fed[125], HostMessage::Input(Input::WorkerDisconnected { .. })));
        assert_eq!((fed.len(), tickets(fed).len()), (1 + 125 + 2_000, 2_000));
    }

    #[tokio::test]
    async fn other_principals_and_cancels_overtake_a_flood_that_stays_in_order() {
        let (senders, mut arrivals) = channels();
        for ticket in 0..5_000 {
            senders.send(request(ticket, 1, Request::Barrier)).await.expect("it is open");
        }
        let mut flood = tickets(turn(&mut arrivals));
        let cancel = Mutation::Cancel { id: "a".into(), run: None, request: None, retry: false };
        senders.send(request(9_000, 1, Request::Mutate(cancel))).await.expect("it is open");
        senders.send(request(9_001, 2, Request::Barrier)).await.expect("it is open");
        let second = tickets(turn(&mut arrivals));
        assert_eq!(second[..2], [9_000, 9_001]);
        flood.extend(&second[2..]);
        // What a turn leaves in the fair queue ends the wait for the next one.
        drop(senders);
        while let Some(message) = arrivals.recv().await {
            flood.extend(tickets(vec![message]));
        }
        assert_eq!(flood, Vec::from_iter(0..5_000));
    }
}
