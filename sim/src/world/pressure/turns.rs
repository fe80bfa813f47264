//! Backlogs in several queues of one worker, which must take turns (L29).

use std::collections::BTreeMap;

use dtask_core::effect::Effect;
use dtask_core::frame::{Hello, LeaderFrame};
use dtask_core::rng::Rng;
use dtask_core::spec::{AttemptOutcome, TaskDraft};

use super::Rig;
use super::rig::{STEP, hello, task};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

/// One start in this many is chosen by age, whichever queue has its turn.
const BY_AGE_EVERY: usize = 17;

pub(super) fn run(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let queues = Vec::from_iter((0..rng.range(2, 5)).map(|it| format!("q{it}x{}", rng.below(100))));
    // The runs that are left in each queue, and the starts since its last one.
    let mut waiting = BTreeMap::new();
    for queue in &queues {
        let count = pick(rng, &[1, 3, 12]);
        let draft = || TaskDraft { queue, ..TaskDraft::default() };
        rig.submit((0..count).map(|number| task(&format!("{queue}-{number}"), draft())));
        waiting.insert(queue.as_str(), (count, 0));
    }
    rig.run_for(STEP * 2)?;
    let named = queues.iter().map(|queue| queue.as_str().into());
    let named = if rng.chance(1, 2) { named.collect() } else { Vec::new() };
    let session = rig.connect(Hello { queues: named, ..hello(0, pick(rng, &[1, 2, 5])) });
    for _ in 0..200 {
        for effect in rig.observe(1, STEP)? {
            let Effect::ToWorker { frame: LeaderFrame::Open(attempts), .. } = effect else {
                continue;
            };
            for attempt in attempts {
                waiting.values_mut().for_each(|(_, passed)| *passed += 1);
                waiting
                    .entry(queue_named(&queues, &attempt.queue))
                    .and_modify(|it| *it = (it.0 - 1, 0));
                waiting.retain(|_, (left, _)| *left > 0);
                let most = queues.len() - 1 + queues.len().div_ceil(BY_AGE_EVERY);
                let late = waiting.iter().find(|(_, (_, passed))| *passed > most);
                hold!("L29", late.is_none(), "{late:?} misses its turn among {queues:?}");
            }
        }
        if waiting.is_empty() {
            return Ok(());
        }
        rig.finish(session, 5, AttemptOutcome::Succeeded);
    }
    hold!("L29", waiting.is_empty(), "runs never start: {waiting:?}");
    Ok(())
}

fn queue_named<'a>(queues: &'a [String], name: &str) -> &'a str {
    queues.iter().find(|queue| *queue == name).map_or("", String::as_str)
}
