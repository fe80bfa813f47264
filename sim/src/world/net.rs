//! The simulated network. Messages between nodes are datagrams that can be lost, delayed,
//! duplicated and reordered, which is harsher than the real streams. Connections of workers and
//! clients keep their order and break as a whole.

use dtask_core::rng::Rng;

use super::config::around;
use super::faults::NetFaults;

/// The index of a machine on the network: first nodes, then workers, then one for all clients.
pub type Endpoint = usize;

/// The network's current partitions and faults.
#[derive(Debug)]
pub struct Net {
    rng: Rng,
    faults: NetFaults,
    places: usize,
    /// `until[from * places + to]` is the time until which that direction is blocked.
    until: Vec<u64>,
}

impl Net {
    pub fn new(rng: Rng, faults: NetFaults, places: usize) -> Self {
        Self { rng, faults, places, until: vec![0; places * places] }
    }

    pub fn is_reachable(&self, at: u64, from: Endpoint, to: Endpoint) -> bool {
        self.blocked_until(from, to) <= at
    }

    /// When the latest partition of one direction ends or has ended.
    pub fn blocked_until(&self, from: Endpoint, to: Endpoint) -> u64 {
        self.until[from * self.places + to]
    }

    /// Blocks one direction until `until`.
    pub fn cut(&mut self, from: Endpoint, to: Endpoint, until: u64) {
        let cell = &mut self.until[from * self.places + to];
        *cell = (*cell).max(until);
    }

    /// Ends all partitions and stops further faults.
    pub fn heal(&mut self) {
        self.until.fill(0);
        self.faults =
            NetFaults { delay_micros: self.faults.delay_micros.min(5_000), ..NetFaults::default() };
    }

    /// Blocks all traffic to and from `place` permanently.
    pub fn isolate(&mut self, place: Endpoint) {
        for other in 0..self.places {
            if other != place {
                self.cut(place, other, u64::MAX);
                self.cut(other, place, u64::MAX);
            }
        }
    }

    /// When the copies of a datagram sent at `at` arrive. There can be 0, 1 or 2.
    pub fn datagram(&mut self, at: u64, from: Endpoint, to: Endpoint) -> [Option<u64>; 2] {
        if !self.is_reachable(at, from, to) || self.rng.chance(self.faults.drop_permille, 1_000) {
            return [None, None];
        }
        let first = at + self.delay();
        let again = self.rng.chance(self.faults.duplicate_permille, 1_000).then(|| {
            // Sometimes the duplicate is so late that it outlives the term in which it was sent.
            let far = if self.rng.chance(1, 10) { 20_000_000 } else { 200_000 };
            first + self.rng.below(far)
        });
        [Some(first), again]
    }

    /// Draws the delay of one message.
    pub fn delay(&mut self) -> u64 {
        let spike = self.rng.chance(self.faults.spike_permille, 1_000);
        let far = if spike { self.rng.below(1_000_000) } else { 0 };
        1 + self.faults.delay_micros / 4 + around(&mut self.rng, self.faults.delay_micros) + far
    }
}
