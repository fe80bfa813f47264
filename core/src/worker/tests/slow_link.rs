//! Tests of a slow link, on which heartbeats wait behind results or payloads.

use super::*;

/// Runs for `seconds` with a mute leader, and reports a transfer in each of the first `busy` ones.
/// Returns the effects with the second in which they occurred.
fn run(bench: &mut WorkerHarness, seconds: u64, busy: u64) -> Vec<(u64, Effect)> {
    let mut all = Vec::new();
    for second in 1..=seconds {
        let mut effects = bench.advance(secs(1));
        if second <= busy {
            effects.extend(bench.feed(Input::Transferring { connection: bench.connection }));
        }
        all.extend(effects.into_iter().map(|effect| (second, effect)));
    }
    all
}

fn first(all: &[(u64, Effect)], wanted: impl Fn(&Effect) -> bool) -> Option<u64> {
    all.iter().find(|(_, effect)| wanted(effect)).map(|(second, _)| *second)
}

fn disconnected_at(all: &[(u64, Effect)]) -> Option<u64> {
    first(all, |effect| matches!(effect, Effect::Disconnect { .. }))
}

#[test]
fn session_lasts_until_shortly_after_the_transfer() {
    assert_eq!(disconnected_at(&run(&mut WorkerHarness::joined(1), 20, 10)), Some(13));
}

#[test]
fn transfer_keeps_a_session_for_at_most_a_lease() {
    // The first heartbeat is sent at 3 s.
    assert_eq!(
        disconnected_at(&run(&mut WorkerHarness::joined(1), 30, 30)),
        Some(3 + TTL_MS / 1_000)
    );
}

#[test]
fn large_heartbeats_alone_do_not_keep_a_session() {
    let mut bench = WorkerHarness::joined(1);
    for _ in 0..2 {
        bench.advance(secs(3));
        bench.feed(Input::Transferring { connection: bench.connection });
    }
    let all = bench.run_for(Duration::from_millis(2_900));
    assert!(all.iter().any(|(_, effect)| matches!(effect, Effect::Disconnect { .. })));
}

#[test]
fn transfer_does_not_extend_a_lease() {
    let stopped_at = |busy| {
        let mut bench = WorkerHarness::joined(1);
        bench.open([5]);
        first(&run(&mut bench, 15, busy), |effect| matches!(effect, Effect::SignalHandler { .. }))
    };
    assert_eq!((stopped_at(0), stopped_at(15)), (Some(9), Some(9)));
}

#[test]
fn draining_worker_waits_while_its_result_is_in_transit() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.feed(Input::Drain { within: secs(30) });
    bench.succeed(5);
    let all = run(&mut bench, 30, 30);
    // Without the transfer it would leave at 10 s. The limit is a lease from the first report of it.
    assert_eq!(first(&all, |effect| matches!(effect, Effect::Done(_))), Some(1 + TTL_MS / 1_000));
}
