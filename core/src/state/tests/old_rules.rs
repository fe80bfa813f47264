//! Rules of old feature levels that the recorded runs do not reach.

use super::*;
use crate::state::Fire;

#[test]
fn requested_wait_extends_the_backoff_from_level_2() {
    for (level, seconds) in [(1, 10), (2, 45)] {
        let mut rig = StateFixture::new().at_level(level);
        let task = rig.submit("a");
        let failed = close(rig.start(task, 1), AttemptOutcome::Failed);
        rig.one(Command::Close(Close { again_after_ms: Some(45_000), ..failed }));
        assert_eq!(rig.state.next_wake(), Some(rig.at.plus_micros(seconds * 1_000_000)));
    }
}

#[test]
fn closed_fire_time_keeps_a_missed_one_from_level_4() {
    for (level, expected) in [(3, false), (4, true)] {
        let mut rig = StateFixture::new().at_level(level);
        let start = recurring(Overlap::Skip, Some(rig.at));
        let task = created(rig.one(Command::Create(Create { start, ..create("a") })));
        for skip in ["misfire", "closed"] {
            let (next, skip) = (Some(rig.at.plus_micros(60_000_000)), Some(skip));
            rig.one(Command::Fire(Fire { next, skip, ..Fire::new(task, 1, rig.at) }));
            rig.advance(60);
        }
        let series = rig.state.records.series(task.slot).expect("it is a schedule");
        assert_eq!((series.runs, series.missed().is_some()), (2, expected));
    }
}
