//! Wraps a node's state machine, so that the monitor checks each effect before the host performs
//! it.

use dtask_core::effect::Effect;
use dtask_core::machine::{Deadline, Machine, Outbox};
use dtask_core::node::{Input, Node};
use dtask_core::time::Now;

use super::books::{Asked, Witness};
use super::clock::at;

/// A `Node` that reports each of its steps to the monitor.
pub struct Observed {
    node: Node,
    place: usize,
    witness: Witness,
    asked: Asked,
    own: Outbox<Effect>,
}

impl Observed {
    pub fn new(node: Node, place: usize, witness: Witness) -> Self {
        Self { node, place, witness, asked: Asked::new(), own: Outbox::new() }
    }
}

impl Machine for Observed {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        let name = name(&input);
        match &input {
            Input::Ask { ticket, request, .. } => {
                self.asked.insert(*ticket, (request.clone(), at()));
            }
            Input::Abandon { ticket } => {
                self.asked.remove(ticket);
            }
            _ => {}
        }
        self.node.step(now, input, &mut self.own);
        let effects: Vec<Effect> = self.own.drain().collect();
        self.witness.books().stepped(self.place, name, &self.node, &effects, &mut self.asked);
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
        Input::SnapshotSent { .. } => "snapshot sent",
        Input::SnapshotWritten { .. } => "snapshot written",
        Input::SnapshotSaved { .. } => "snapshot saved",
        Input::Ask { .. } => "is asked",
        Input::Abandon { .. } => "abandoned",
        Input::Taken { .. } => "output taken",
        Input::Worker { .. } => "worker frame",
        Input::WorkerBehind { .. } => "session behind",
        Input::WorkerGone { .. } => "session gone",
        Input::HistoryReady { .. } => "history ready",
        Input::HistoryStored { .. } => "history stored",
        Input::HistoryFailed { .. } | Input::HistoryForeign { .. } => "history failed",
        Input::Shutdown => "is to stop",
    }
}
