//! A leader that stays short of memory. The host measures that, so the simulated cluster never is.

use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Event, EventOutcome, Mutation, Rejection, Reply};
use dtask_core::effect::Effect;
use dtask_core::frame::{Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{SessionId, Token};
use dtask_core::leader::MemoryBudget;
use dtask_core::rng::Rng;
use dtask_core::spec::durable::{
    EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite, WriteResult, child,
};
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{NewTask, Overlap, TaskDraft};

use super::rig::{hello, task};
use super::solo::Solo;
use crate::check::{Verdict, Violation, hold};

const HEADROOM: u64 = 64 << 10;
/// The size of each step's and each child's payload.
const PAYLOAD_BYTES: usize = 2 << 10;

pub(super) fn run(rng: &mut Rng) -> Verdict {
    workflows(rng)?;
    children()?;
    requests()
}

fn begin_shortage(solo: &mut Solo) {
    let mut memory = MemoryBudget::default();
    memory.set(Some(HEADROOM), &solo.state);
    solo.leader.set_memory(memory);
}

fn payload(bytes: usize) -> Bytes {
    Bytes::from(vec![b'1'; bytes])
}

fn durable(id: &str) -> NewTask {
    let mut draft = TaskDraft::default();
    draft.conditions.durable = true;
    task(id, draft)
}

/// A schedule of workflows fires without workers, and a worker connects later.
fn workflows(rng: &mut Rng) -> Verdict {
    let mut solo = Solo::start()?;
    let profile = task("step", TaskDraft::default()).profile;
    let work =
        StepTask { priority: 0, profile, payload: payload(PAYLOAD_BYTES), reused_result: None };
    let step = |number: u64| WorkflowStep {
        name: format!("s{number}").into(),
        after: Vec::new(),
        on_failure: Default::default(),
        work: work.clone(),
    };
    let count = rng.range(2, 6);
    let (every_ms, overlap) = (Some(1_000), Some(Overlap::Allow));
    let mut schedule = task("flow", TaskDraft { every_ms, overlap, ..TaskDraft::default() });
    schedule.payload = steps::table(&Vec::from_iter((0..count).map(step))).expect("it is valid");
    schedule.profile.kind = steps::KIND.into();
    let one_off = |number| NewTask {
        payload: schedule.payload.clone(),
        profile: schedule.profile.clone(),
        ..task(&format!("once{number}"), TaskDraft::default())
    };
    solo.mutate(Mutation::SetQueuePause { queue: "default".into(), pause: Some("".into()) })?;
    solo.submit((0..8).map(one_off).chain([schedule.clone()]))?;
    let before = solo.state.held_bytes();
    begin_shortage(&mut solo);
    solo.mutate(Mutation::SetQueuePause { queue: "default".into(), pause: None })?;
    solo.run_for(Duration::from_secs(150))?;
    let grown = solo.state.held_bytes() - before + 512 * solo.state.records() as u64;
    hold!("S157", grown <= HEADROOM, "workflows have grown by {grown} bytes");

    solo.greet(hello(0, 1))?;
    while let Some((_, attempt)) = solo.starts.pop() {
        solo.finish(&attempt)?;
    }
    let flow = solo.state.find("flow").map(|it| solo.state.unfinished_runs(it));
    let left = solo.state.live_tasks();
    hold!("L34", (left, flow) == (1, Some(0)), "{left} tasks and {flow:?} runs are left");
    solo.run_for(Duration::from_secs(1))?;
    hold!("L34", !solo.starts.is_empty(), "the schedule does not fire again");
    Ok(())
}

/// An attempt of a durable run, which counts its accepted writes.
struct Writer {
    token: Token,
    written: u64,
}

impl Writer {
    /// The attempt that has started first among those that have no writer yet.
    fn next(solo: &mut Solo) -> Result<Self, Violation> {
        hold!("L34", !solo.starts.is_empty(), "no attempt has started");
        Ok(Self { token: solo.starts.remove(0).1.token, written: 0 })
    }

    fn write(
        &mut self,
        solo: &mut Solo,
        (kind, state): (EntryKind, EntryState),
        value: Bytes,
    ) -> Result<WriteResult, Violation> {
        let (token, sequence) = (self.token, self.written + 1);
        let entries = vec![JournalEntry::new(format!("e{sequence}"), kind, state, value)];
        let tasks = (kind == EntryKind::Child).then(|| child::encode(Ok(&durable("child"))));
        let changes = JournalChanges { forget: None, entries, tasks: Vec::from_iter(tasks) };
        solo.effects.clear();
        let writes = vec![JournalWrite { token, sequence, changes }];
        solo.send(SessionId(1), WorkerFrame::Writes(writes))?;
        let result = solo.effects.drain(..).find_map(|effect| match effect {
            Effect::ToWorker { frame: LeaderFrame::Written(mut answers), .. } => answers.pop(),
            _ => None,
        });
        let result = result.ok_or_else(|| Violation::new("L34", "a write has no answer"))?.result;
        self.written += u64::from(result.is_ok());
        Ok(result)
    }

    /// Repeats a write until it is refused. Returns whether the run then diverges.
    fn fill(
        &mut self,
        solo: &mut Solo,
        entry: (EntryKind, EntryState),
        bytes: usize,
    ) -> Result<bool, Violation> {
        for count in 0..HEADROOM / bytes as u64 {
            if let Err(error) = self.write(solo, entry, payload(bytes))? {
                let is_full = error.retryable && count > 0;
                hold!("L34", is_full, "write {count} of {entry:?} is refused: {error:?}");
                return Ok(error.diverged);
            }
        }
        Err(Violation::new("S157", format!("{entry:?} entries exceed the headroom")))
    }
}

const CHILD: (EntryKind, EntryState) = (EntryKind::Child, EntryState::Pending);
const STEP: (EntryKind, EntryState) = (EntryKind::Step, EntryState::Succeeded);

/// Each level of a tree of durable runs takes all the memory that it can get.
fn children() -> Verdict {
    let mut solo = Solo::start()?;
    solo.greet(Hello { durable: true, ..hello(0, 100) })?;
    solo.submit([durable("parent")])?;
    begin_shortage(&mut solo);
    let mut parent = Writer::next(&mut solo)?;
    let waits = parent.fill(&mut solo, CHILD, PAYLOAD_BYTES)?;
    let mut child = Writer::next(&mut solo)?;
    let waits = waits && child.fill(&mut solo, CHILD, PAYLOAD_BYTES)?;
    hold!("L34", waits, "a refused child uses a retry of its parent");
    let repeats = child.fill(&mut solo, STEP, 3 * PAYLOAD_BYTES)?;
    hold!("S157", !repeats, "a step whose result is refused runs again without end");
    let small = child.write(&mut solo, STEP, payload(100))?;
    hold!("L34", small.is_ok(), "a small result is refused: {small:?}");
    solo.leader.set_memory(MemoryBudget::default());
    let later = parent.write(&mut solo, CHILD, payload(PAYLOAD_BYTES))?;
    hold!("L34", later.is_ok(), "a child is refused after the shortage: {later:?}");
    Ok(())
}

/// Edits and events are refused exactly if they only add memory.
fn requests() -> Verdict {
    let mut solo = Solo::start()?;
    let sized = |bytes| NewTask { payload: payload(bytes), ..task("edited", TaskDraft::default()) };
    solo.greet(Hello { durable: true, ..hello(0, 1) })?;
    solo.submit([durable("run"), sized(100)])?;
    begin_shortage(&mut solo);
    let is_full = |reply: &Reply| matches!(reply, Reply::Rejected(Rejection::Full { .. }));
    for (bytes, grows) in [(101, true), (100, false), (99, false)] {
        let task = Box::new(sized(bytes));
        let reply = solo.mutate(Mutation::Update { task, expected: Default::default() })?;
        hold!("S157", is_full(&reply) == grows, "an edit to {bytes} bytes gets {reply:?}");
    }
    let event = Event { id: "run".into(), name: "e1".into(), ..Event::default() };
    let event = Mutation::SendEvent(Box::new(event));
    let early = solo.mutate(event.clone())?;
    hold!("S157", is_full(&early), "an event that is not awaited gets {early:?}");
    let wait = (EntryKind::Event, EntryState::Pending);
    let waits = Writer::next(&mut solo)?.write(&mut solo, wait, Bytes::new())?;
    let awaited = solo.mutate(event)?;
    let is_delivered = awaited == Reply::Event(EventOutcome::Delivered);
    hold!("L34", is_delivered, "an event gets {awaited:?} after the wait {waits:?}");
    Ok(())
}
