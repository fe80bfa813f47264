//! Snapshot transfers to followers. The file is sent in ordered chunks over a stream that may
//! break. The follower's host accepts a chunk only when its disk is not too far behind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dtask_core::consensus::{Envelope, EnvelopeBody, SnapshotChunk};
use dtask_core::id::NodeId;
use dtask_core::node::Input;

use super::World;
use super::event::{ProcessRef, SimEvent};
use super::log_thread::snapshot_name;
use super::trace::Probe;

/// A snapshot transfer in progress.
#[derive(Clone, Debug)]
struct Transfer {
    to: NodeId,
    index: u64,
    term: u64,
    offset: u64,
    /// When the latest chunk arrives.
    arrives: u64,
}

/// The time to read one chunk.
const PIECE_MICROS: u64 = 100;
/// How long a stream under backpressure waits before it tries again.
const BACKPRESSURE_MICROS: u64 = 2_000;

/// The bytes of received snapshot chunks that are still in a node's memory. A chunk counts until
/// its last reference is dropped.
#[derive(Clone, Debug, Default)]
pub struct HeldBytes(Arc<AtomicU64>);

struct HeldChunk {
    data: Bytes,
    held: HeldBytes,
}

impl HeldBytes {
    fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn hold(&self, data: &[u8]) -> Bytes {
        self.0.fetch_add(data.len() as u64, Ordering::Relaxed);
        Bytes::from_owner(HeldChunk { data: Bytes::copy_from_slice(data), held: self.clone() })
    }
}

impl AsRef<[u8]> for HeldChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for HeldChunk {
    fn drop(&mut self) {
        self.held.0.fetch_sub(self.data.len() as u64, Ordering::Relaxed);
    }
}

/// The transfers in progress, by number.
#[derive(Debug, Default)]
pub struct Transfers {
    next: u64,
    open: BTreeMap<u64, Transfer>,
}

impl World {
    pub(super) fn transfer_start(&mut self, who: usize, to: NodeId, index: u64, term: u64) {
        self.transfers.next += 1;
        let number = self.transfers.next;
        self.transfers.open.insert(number, Transfer { to, index, term, offset: 0, arrives: 0 });
        self.note(who as u32 + 1, "sends a snapshot", [to.0, index, 0]);
        let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
        self.agenda.push(self.at + 1, SimEvent::Transfer(life, number));
    }

    /// Sends the next chunk, or reports the end of the transfer to the sender.
    pub(super) fn transfer_step(&mut self, who: usize, number: u64) {
        let Some(mut transfer) = self.transfers.open.remove(&number) else { return };
        let place = (transfer.to.0 as usize).wrapping_sub(1);
        if self.is_backpressured(place) {
            self.transfers.open.insert(number, transfer);
            let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
            self.agenda.push(self.at + BACKPRESSURE_MICROS, SimEvent::Transfer(life, number));
            return;
        }
        let file = self.nodes[who].disk.read(&snapshot_name(transfer.index));
        let length = file.map_or(0, <[u8]>::len) as u64;
        let header = self.nodes[who].header.clone();
        let is_reachable = place < self.nodes.len()
            && self.net.is_reachable(self.at, who, place)
            && self.nodes[place].is_up();
        let is_cut = is_reachable && !self.healed && self.rng.net.chance(1, 200);
        if is_cut {
            self.service.on_cut_transfer(self.at, place);
        }
        let passes = is_reachable && !is_cut;
        let (Some(file), Some(header), true) = (file, header, passes) else {
            self.probes.hit(Probe::SnapshotBroken);
            let input = Input::SnapshotSent { to: transfer.to, delivered: false };
            self.note(who as u32 + 1, "transfer breaks", [transfer.to.0, transfer.offset, 0]);
            self.node_feed(who, input);
            return;
        };
        let from = transfer.offset as usize;
        let to = (from + self.config.piece_bytes as usize).min(file.len());
        let mut piece = SnapshotChunk {
            index: transfer.index,
            term: transfer.term,
            offset: transfer.offset,
            data: self.nodes[place].held.hold(&file[from..to]),
            last: to as u64 == length,
        };
        let last = piece.last;
        if last {
            self.corrupt_last_chunk(place, &mut piece.data);
        }
        transfer.offset = to as u64;
        let envelope = Envelope { to: transfer.to, body: EnvelopeBody::Snapshot(piece), ..header };
        // Several chunks are in flight at once, and keep their order.
        let at = (self.at + self.net.delay()).max(transfer.arrives + 1);
        transfer.arrives = at;
        self.agenda.push(at, SimEvent::Peer(place, Box::new(envelope)));
        if last {
            let input = Input::SnapshotSent { to: transfer.to, delivered: true };
            self.node_feed(who, input);
        } else {
            self.transfers.open.insert(number, transfer);
            let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
            self.agenda.push(self.at + PIECE_MICROS, SimEvent::Transfer(life, number));
        }
    }

    /// Whether a running node must not be sent another chunk yet.
    fn is_backpressured(&mut self, place: usize) -> bool {
        let Some(host) = self.nodes.get(place).filter(|host| host.is_up()) else { return false };
        let held = host.held.bytes();
        let full = held > 0 && held + self.config.piece_bytes > self.config.snapshot_ahead_bytes;
        if full {
            self.probes.hit(Probe::PieceWaited);
        }
        full
    }
}
