//! S28: several readers share an attempt. They come and go before and after its start, while its
//! worker reconnects or is backlogged. The worker must always know what the readers need.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::fair_queue::Principal;
use dtask_core::frame::{AttachedChunk, Hello, LeaderFrame, Pipe, WorkerFrame};
use dtask_core::id::{Ticket, Token};
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{AttemptOutcome, TaskDraft};

use super::Rig;
use super::rig::{hello, task};
use crate::check::{Verdict, hold};

const TURN: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
struct Streams {
    /// Each reader's next offset, and how much it has consumed if it is attached.
    readers: BTreeMap<Ticket, (u64, Option<u64>)>,
    told: Told,
}

/// What the worker's current session was told about the attempt.
#[derive(Debug, Default)]
struct Told {
    token: Option<Token>,
    /// The next offset to send, for attached readers (`true`) and for the others.
    cursors: BTreeMap<bool, u64>,
    taken: Option<u64>,
    is_stopped: bool,
}

pub(super) fn run(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let mut session = rig.connect(hello(0, 1));
    for round in 0..3 {
        let (id, at) =
            (format!("t{round}"), Some(rig.now.wall + rng.range(1, 20) as u32 * 3 * TURN));
        rig.submit([task(&id, TaskDraft { at, ..TaskDraft::default() })]);
        rig.observe(3, TURN)?;
        let (mut streams, mut is_cancelled) = (Streams::default(), false);
        let mut is_behind = rng.chance(1, 2);
        for _ in 0..30 {
            let (offset, count) = (rng.below(60), streams.readers.len() as u64);
            let reader = streams.readers.iter_mut().nth(rng.below(count.max(1)) as usize);
            match (rng.below(16), reader) {
                (0..4, Some((&ticket, _))) => {
                    streams.readers.remove(&ticket);
                    rig.feed(Input::Abandon { ticket });
                }
                (4..7, Some((&ticket, (next, Some(consumed))))) => {
                    *consumed = (*consumed).max((2 * offset).min(*next));
                    rig.feed(Input::OutputConsumed { ticket, offset: 2 * offset });
                }
                (7, _) => {
                    let token = streams.told.token.filter(|_| rng.chance(1, 2));
                    streams.told = Told { token, ..Told::default() };
                    session = rig.connect(Hello { tokens: Vec::from_iter(token), ..hello(0, 1) });
                }
                (8, _) => is_behind = !is_behind,
                (9, _) if rng.chance(1, 3) => {
                    let (id, request) = (id.as_str().into(), None);
                    rig.mutate(Mutation::Cancel { id, run: None, request, retry: false });
                    is_cancelled = true;
                }
                _ => {
                    let (id, attached) = (id.as_str().into(), rng.chance(1, 2));
                    let follow = Request::Follow { id, token: None, offset, attached };
                    let ticket = rig.request(Principal::Reserved, follow);
                    streams.readers.insert(ticket, (offset, attached.then_some(offset)));
                }
            }
            rig.feed(Input::WorkerBehind { session, behind: is_behind });
            // These chunks cross the leader's frames, so a new reader may have to skip them.
            let mut effects = rig.observe(2, TURN)?;
            for (&attached, cursor) in &mut streams.told.cursors {
                let (Some(token), offset) = (streams.told.token, *cursor) else { break };
                *cursor += rng.range(1, 12);
                let data = (offset..*cursor).map(|at| at as u8).collect();
                let attached =
                    attached.then_some(AttachedChunk { pipe: Pipe::Stdout, retained_from: 0 });
                let frame = WorkerFrame::Output { token, offset, data, end: false, attached };
                rig.feed(Input::Worker { session, frame });
            }
            effects.extend(rig.observe(1, TURN)?);
            effects.into_iter().try_for_each(|effect| streams.on_effect(effect))?;
            let (is_open, has_attempt) =
                (rig.state().attempts_running() > 0, streams.told.token.is_some());
            hold!(
                "S43",
                has_attempt == is_open || is_behind,
                "an attempt is not sent: {streams:?}"
            );
            hold!("S43", rig.workers.len() == 1, "a worker has several sessions");
            if has_attempt {
                streams.s28_worker_knows_its_readers(is_cancelled)?;
            } else if is_cancelled && !is_open {
                break;
            }
        }
        rig.feed(Input::WorkerBehind { session, behind: false });
        rig.observe(2, TURN)?;
        rig.finish(session, 1, AttemptOutcome::Succeeded);
        rig.observe(2, TURN)?.into_iter().try_for_each(|effect| streams.on_effect(effect))?;
        hold!("S28", streams.readers.is_empty(), "the run has ended, but not {streams:?}");
    }
    s43_dismissal_reaches_its_worker(&mut rig)
}

/// S43: exactly the workers with the name are listed and told, even before their `Welcome`.
fn s43_dismissal_reaches_its_worker(rig: &mut Rig) -> Verdict {
    for name in ["w0", "w1"] {
        let new = rig.connect(hello(1, 1));
        rig.request(Principal::Reserved, Request::Dismiss { worker: name.into() });
        let (mut told, mut listed) = (Vec::new(), Vec::new());
        for effect in rig.observe(3, TURN)? {
            match effect {
                Effect::ToWorker { session, frame: LeaderFrame::Dismiss } => {
                    told.push(session == new)
                }
                Effect::Reply { reply: Reply::Workers(views), .. } => listed = views,
                _ => {}
            }
        }
        let is_right = told == [name == "w1"] && listed.iter().map(|it| &*it.name).eq([name]);
        hold!("S43", is_right, "dismissing {name} lists {listed:?}, and tells w1: {told:?}");
    }
    Ok(())
}

impl Streams {
    fn on_effect(&mut self, effect: Effect) -> Verdict {
        let told = &mut self.told;
        match effect {
            Effect::ToWorker { frame: LeaderFrame::Open(attempts), .. } => {
                told.token = attempts.first().map(|it| it.token);
            }
            // A worker ignores frames about an attempt that it lacks.
            Effect::ToWorker { frame, .. } if told.token.is_some() => match frame {
                LeaderFrame::Follow { offset, attached, .. } => {
                    _ = told.cursors.insert(attached, offset)
                }
                LeaderFrame::Unfollow { attached, .. } => _ = told.cursors.remove(&attached),
                LeaderFrame::Taken { offset, .. } => told.taken = Some(offset),
                LeaderFrame::Stop { .. } => told.is_stopped = true,
                _ => {}
            },
            Effect::Reply { ticket, reply: Reply::Output { offset, data, end, .. } } => {
                let reader = self.readers.remove(&ticket);
                let is_next = reader.is_some_and(|(next, _)| next == offset)
                    && data.is_empty() == end
                    && (offset..).zip(&data).all(|(at, byte)| at as u8 == *byte);
                hold!("S28", is_next, "the reader {reader:?} gets {data:?} at {offset}");
                let next = offset + data.len() as u64;
                self.readers.extend(reader.filter(|_| !end).map(|it| (ticket, (next, it.1))));
            }
            _ => {}
        }
        Ok(())
    }

    /// The worker sends output exactly for the kinds of readers that exist, and skips none that one
    /// lacks. It knows the progress of the slowest attached reader, and whether to stop (S17).
    fn s28_worker_knows_its_readers(&self, is_cancelled: bool) -> Verdict {
        let is_served = |attached| {
            let readers = self.readers.values().filter(|it| it.1.is_some() == attached);
            let (first, cursor) = (readers.map(|it| &it.0).min(), self.told.cursors.get(&attached));
            first.is_some() == cursor.is_some() && cursor <= first
        };
        let slowest = self.readers.values().filter_map(|it| it.1).min();
        let is_right = is_served(true)
            && is_served(false)
            && (slowest.is_none() || slowest == self.told.taken);
        hold!("S28", is_right, "the worker is out of step: {self:?}");
        hold!("S17", self.told.is_stopped == is_cancelled, "cancelled: {is_cancelled}, {self:?}");
        Ok(())
    }
}
