//! Divides an I/O thread's time for expensive work, such as decoding a large message or parsing a
//! cron expression, among principals. Cheap requests take no turn, and run between the turns.

use dtask_core::fair_queue::Principal;

/// The work that a thread does before its other tasks run again, in bytes to decode.
pub(crate) const TURN_BYTES: u64 = 32 << 10;

/// The cost of small work that can arrive by the thousand at once.
pub(crate) const SMALL_BYTES: u64 = TURN_BYTES / 8;

/// The party that waits for a turn. A principal's workers wait apart from its clients, so that
/// results do not wait behind submits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Party {
    Clients(Principal),
    Workers(Principal),
}

/// Waits for a turn. The caller may then compute until its next `await`. Call this only from a task
/// that is always polled, and not from a response stream, which would keep the turn while unread.
#[cfg(not(madsim))]
pub(crate) async fn take_turn(party: Party, bytes: u64) {
    use super::gate::Gate;
    thread_local!(static GATE: Gate<Party> = Gate::new(TURN_BYTES, usize::MAX));
    let _permit = GATE.with(Gate::clone).enter(party, bytes).await;
    tokio::task::yield_now().await;
}

/// Only yields, because all simulated nodes share one thread, and computing takes no time there.
#[cfg(madsim)]
pub(crate) async fn take_turn(_: Party, _: u64) {
    tokio::task::yield_now().await;
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[tokio::test]
    async fn other_parties_overtake_a_flood_of_expensive_work() {
        let done = Arc::new(Mutex::new(String::new()));
        let [flood, other] = [1, 2].map(Principal::Connection);
        let mut parties = vec![('f', Party::Clients(flood.clone())); 50];
        parties.extend([('o', Party::Clients(other)), ('w', Party::Workers(flood))]);
        let work = parties.into_iter().map(|(name, party)| {
            let done = done.clone();
            tokio::spawn(async move {
                take_turn(party, TURN_BYTES).await;
                done.lock().expect("no task panics").push(name);
            })
        });
        futures_util::future::try_join_all(work).await.expect("no task panics");
        let done = done.lock().expect("no task panics");
        assert!(done[..6].contains('o') && done[..6].contains('w'), "{done}");
    }
}
