//! Limits the authorization codes that a node sends to a provider.
//!
//! Any client can invent a code, and only the provider can tell. A rate limit that refuses codes
//! would let that client lock everyone out. Instead, clients share a number of slots, and a code
//! that fails keeps its slot for a while.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::edge::gate::{Gate, Permit};

const SLOTS: u64 = 32;
const SLOTS_PER_CLIENT: usize = 8;
/// With 32 slots, a provider receives at most 20 invalid codes per second.
const FAILURE_HOLD: Duration = Duration::from_millis(1_600);

pub(super) struct Redemptions(Gate<String>);

/// A slot in use. Unless it is released, it stays in use for [`FAILURE_HOLD`] from its start, even
/// if the client disconnects.
pub(super) struct Slot {
    permit: Option<Permit<String>>,
    held_until: Instant,
}

impl Redemptions {
    pub(super) fn new() -> Self {
        Self(Gate::new(SLOTS, SLOTS_PER_CLIENT))
    }

    pub(super) async fn enter(&self, client: &str) -> Slot {
        let permit = Some(self.0.enter(client.to_owned(), 1).await);
        Slot { permit, held_until: Instant::now() + FAILURE_HOLD }
    }
}

impl Slot {
    /// Frees the slot at once, because the code was valid.
    pub(super) fn release(mut self) {
        self.permit = None;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // There is no runtime while the node shuts down.
        if let (Some(permit), Ok(runtime)) =
            (self.permit.take(), tokio::runtime::Handle::try_current())
        {
            let until = self.held_until;
            runtime.spawn(async move {
                sleep_until(until).await;
                drop(permit);
            });
        }
    }
}
