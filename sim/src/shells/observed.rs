//! Wraps a node's state machine, so that the monitor checks each effect before the host performs
//! it.

use dtask_core::effect::Effect;
use dtask_core::machine::{Deadline, Machine, Outbox};
use dtask_core::node::{Input, Node};
use dtask_core::time::Now;

use super::clock::at;
use super::monitor::{MonitorHandle, PendingRequests};

/// A `Node` that reports each of its steps to the monitor.
pub struct ObservedNode {
    node: Node,
    place: usize,
    monitor: MonitorHandle,
    pending: PendingRequests,
    effects: Outbox<Effect>,
}

impl ObservedNode {
    pub fn new(node: Node, place: usize, monitor: MonitorHandle) -> Self {
        Self { node, place, monitor, pending: PendingRequests::new(), effects: Outbox::new() }
    }
}

impl Machine for ObservedNode {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        let name = name(&input);
        match &input {
            Input::Request { ticket, request, .. } => {
                self.pending.insert(*ticket, (request.clone(), at()));
            }
            Input::Abandon { ticket } => {
                self.pending.remove(ticket);
            }
            _ => {}
        }
        self.node.step(now, input, &mut self.effects);
        let effects: Vec<Effect> = self.effects.drain().collect();
        self.monitor.books().on_step(self.place, name, &self.node, &effects, &mut self.pending);
        for effect in effects {
            out.push(effect);
        }
    }

    fn next_deadline(&self) -> Option<Deadline> {
        self.node.next_deadline()
    }

    fn wake() -> Input {
        Node::wake()
    }

    fn flush() -> Input {
        Node::flush()
    }
}

const fn name(input: &Input) -> &'static str {
    match input {
        Input::Wake => "wakes",
        Input::Flush => "ends a turn",
        Input::Persisted { .. } => "persisted",
        Input::Peer(_) => "hears a peer",
        Input::PeerUnreachable { .. } => "peer unreachable",
        Input::PeerRefused { .. } => "peer refused",
        Input::SnapshotSent { .. } => "snapshot sent",
        Input::SnapshotWritten { .. } => "snapshot written",
        Input::SnapshotSaved { .. } => "snapshot saved",
        Input::Request { .. } => "is asked",
        Input::Abandon { .. } => "abandoned",
        Input::OutputConsumed { .. } => "output taken",
        Input::Worker { .. } => "worker frame",
        Input::WorkerBehind { .. } => "session behind",
        Input::WorkerDisconnected { .. } => "session gone",
        Input::HistoryReady { .. } => "history ready",
        Input::HistoryStored { .. } => "history stored",
        Input::HistoryFailed { .. } | Input::HistoryForeign { .. } => "history failed",
        Input::HistorySeen { .. } => "history seen",
        Input::HistoryWanted { .. } => "history wanted",
        Input::MemoryShort { .. } => "memory short",
        Input::Shutdown => "is to stop",
    }
}
