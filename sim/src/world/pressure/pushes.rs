//! S94: streams ask for the results of tasks before they exist, while they run and after their end.
//! Without faults, each stream gets every end exactly once, with the result if that is small.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::fair_queue::Principal;
use dtask_core::frame::{AttemptReport, LeaderFrame, WorkerFrame};
use dtask_core::id::{Serial, SessionId, Ticket, Token};
use dtask_core::limits::PUSHED_RESULT_BYTES_MAX;
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{AttemptOutcome, TaskDraft};

use super::Rig;
use super::rig::{hello, report, task};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

const TURN: Duration = Duration::from_millis(5);
/// The results of this many tasks can exceed one reply.
const BATCH_MAX: u64 = 20;

#[derive(Debug, Default)]
struct Streams {
    /// The stream that has asked for each task, and has not got its end.
    waiting: BTreeMap<Serial, Ticket>,
    /// What must be pushed for each task that has finished.
    ends: BTreeMap<Serial, Option<Bytes>>,
    running: BTreeMap<Token, Serial>,
}

pub(super) fn run(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let (session, mut streams) = (rig.connect(hello(0, 2 * BATCH_MAX as u32)), Streams::default());
    let first = rig.state().next_serial().0;
    for _ in 0..16 {
        let (next, count) = (rig.state().next_serial().0, pick(rng, &[1, 3, BATCH_MAX]));
        match rng.below(8) {
            0..2 => rig.submit((next..next + count).map(|it| task(&id(it), TaskDraft::default()))),
            2..5 => {
                let from = first + rng.below(next + 1 - first);
                streams.ask(&mut rig, (from..from + count).map(Serial));
            }
            5..7 => streams.finish(&mut rig, session, count, rng),
            _ => streams.abandon_one(&mut rig),
        }
        for effect in rig.observe(4, TURN)? {
            streams.on_effect(&rig, effect)?;
        }
        let missed = streams.waiting.keys().find(|serial| streams.ends.contains_key(serial));
        hold!("S94", missed.is_none(), "the end of {missed:?} is not pushed");
    }
    Ok(())
}

/// The id of the task that gets this serial.
fn id(serial: u64) -> String {
    format!("t{serial}")
}

impl Streams {
    /// Opens a stream for those of `serials` that no other stream waits for.
    fn ask(&mut self, rig: &mut Rig, serials: impl Iterator<Item = Serial>) {
        let serials = Vec::from_iter(serials.filter(|it| !self.waiting.contains_key(it)));
        let tasks = serials.iter().map(|it| (id(it.0).into(), *it)).collect();
        let ticket = rig.request(Principal::Reserved, Request::Results(tasks));
        self.waiting.extend(serials.into_iter().map(|serial| (serial, ticket)));
    }

    fn abandon_one(&mut self, rig: &mut Rig) {
        let Some(ticket) = self.waiting.values().next().copied() else { return };
        self.waiting.retain(|_, other| *other != ticket);
        rig.feed(Input::Abandon { ticket });
    }

    /// Ends the oldest `count` attempts, most of them with a result near the limit.
    fn finish(&mut self, rig: &mut Rig, session: SessionId, count: u64, rng: &mut Rng) {
        let (max, mut reports) = (PUSHED_RESULT_BYTES_MAX, Vec::new());
        for (token, serial) in (0..count).map_while(|_| self.running.pop_first()) {
            let length = if rng.chance(1, 8) { pick(rng, &[0, 1, max + 1]) } else { max };
            let (output, fails) = (Bytes::from(vec![token.0 as u8; length]), rng.chance(1, 12));
            self.ends.insert(serial, (!fails && length <= max).then(|| output.clone()));
            let outcome = if fails { AttemptOutcome::Failed } else { AttemptOutcome::Succeeded };
            reports.push(AttemptReport { output, ..report(token, outcome) });
            rig.workers.values_mut().for_each(|worker| _ = worker.attempts.remove(&token));
        }
        rig.feed(Input::Worker { session, frame: WorkerFrame::Reports(reports) });
    }

    fn on_effect(&mut self, rig: &Rig, effect: Effect) -> Verdict {
        match effect {
            Effect::ToWorker { frame: LeaderFrame::Open(attempts), .. } => {
                let serial = |id: &str| rig.state().find(id).map(|task| task.serial);
                let opened =
                    attempts.iter().filter_map(|it| Some((it.token, serial(&it.task_id)?)));
                self.running.extend(opened);
            }
            Effect::Reply { ticket, reply: Reply::Results(ends) } => {
                for (serial, result) in ends {
                    let is_right = self.waiting.remove(&serial) == Some(ticket)
                        && self.ends.get(&serial) == Some(&result);
                    let length = result.map(|it| it.len());
                    hold!("S94", is_right, "{ticket} gets {length:?} bytes for {serial:?}");
                }
            }
            _ => {}
        }
        Ok(())
    }
}
