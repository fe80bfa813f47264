//! Tests of the state: facts one by one, and a naive model under random commands.

mod again;
mod callers;
mod conditions;
mod debounce;
mod details;
mod door;
mod edits;
mod facts;
mod history;
mod ids;
mod keys;
mod legacy;
mod levels;
mod model;
mod overlap;
mod pauses;
mod plain;
mod property;
mod queues;
mod recall;
mod recurring;
mod shares;
mod steps;
mod times;
mod troubles;
mod upcoming;

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Applied, Changes, Close, Command, Create, Open, Rerun, Start, State, Update};
use crate::id::{IndexKey, InstanceId, RecordRef, Slot, Token};
use crate::spec::{
    About, AttemptOutcome, Backoff, Details, Misfire, Overlap, Profile, Recurrence, Retry, Rule,
};
use crate::state::command::entry::EntryBuilder;
use crate::time::Timestamp;

const KEY: IndexKey = IndexKey([7; 16]);
const WORKER: InstanceId = InstanceId(91);

/// A state and the entries that are applied to it.
struct Rig {
    state: State,
    index: u64,
    at: Timestamp,
    changes: Changes,
}

impl Rig {
    /// An empty state at second 1,000 with one registered worker.
    fn new() -> Self {
        Self::on(State::new(KEY))
    }

    fn on(state: State) -> Self {
        let at = Timestamp::from_seconds(1_000);
        let mut rig = Self { state, index: 0, at, changes: Changes::default() };
        rig.run(&[Command::RegisterInstance { instance: WORKER, name: "w1", lease_ms: 0 }]);
        rig
    }

    /// Applies one entry of these commands and audits; gives the answers.
    fn run(&mut self, commands: &[Command<'_>]) -> Vec<Applied> {
        self.run_with(&profile(3), commands)
    }

    /// The same, with profile 0 of the entry chosen.
    fn run_with(&mut self, profile: &Profile, commands: &[Command<'_>]) -> Vec<Applied> {
        let mut builder = EntryBuilder::new(1, self.at);
        builder.intern(profile);
        for command in commands {
            builder.push(command);
        }
        self.apply(&builder.finish());
        core::mem::take(&mut self.changes.answers)
    }

    /// One command, where an audit behind each would take minutes.
    fn unaudited(&mut self, profile: &Profile, command: Command<'_>) -> Applied {
        let mut builder = EntryBuilder::new(1, self.at);
        builder.intern(profile);
        builder.push(&command);
        self.index += 1;
        self.changes.clear();
        self.state.apply(self.index, &builder.finish(), &mut self.changes).expect("it is ours");
        self.changes.answers[0]
    }

    fn apply(&mut self, entry: &[u8]) {
        self.index += 1;
        self.changes.clear();
        self.state.apply(self.index, entry, &mut self.changes).expect("the level is ours");
        self.state.audit().expect("the state is consistent");
    }

    fn one(&mut self, command: Command<'_>) -> Applied {
        self.run(&[command])[0]
    }

    /// Lets replicated time pass, in an entry without commands.
    fn pass(&mut self, seconds: i64) {
        self.at = self.at.plus_micros(seconds * 1_000_000);
        self.run(&[]);
    }

    /// Runs in line.
    fn in_line(&self) -> usize {
        self.state.ready_classes().map(|class| class.len).sum()
    }

    fn submit(&mut self, id: &str) -> RecordRef {
        created(self.one(Command::Create(create(id))))
    }

    fn start(&mut self, target: RecordRef, attempt: u16) -> Token {
        match self.one(Command::Open(Open { target, attempt, instance: WORKER })) {
            Applied::Opened { token, .. } => token,
            other => panic!("{target:?} did not open: {other:?}"),
        }
    }

    fn end(&mut self, token: Token, outcome: AttemptOutcome) -> Applied {
        self.one(Command::Close(close(token, outcome)))
    }

    /// How the latest run of a task stands, and why.
    fn status(&self, id: &str) -> alloc::string::String {
        let run = self.state.find(id).and_then(|task| self.state.task_brief(task)?.last_run);
        run.map(|run| alloc::format!("{} {}", run.status.name(), run.reason).trim().into())
            .unwrap_or_default()
    }

    /// Goes on with what a snapshot gives.
    fn restart(&mut self) {
        let mut loader = super::snapshot::Loader::new();
        self.state.begin_snapshot();
        loader
            .push(&self.state.step_snapshot(usize::MAX).expect("it agrees").data)
            .expect("it is ours");
        self.state = loader.finish().expect("it is whole");
    }

    fn store_all(&mut self) {
        while self.state.stored() < self.state.changes() {
            let through = self.state.changes();
            self.one(Command::HistoryStored { epoch: 5, through });
        }
    }
}

fn created(answer: Applied) -> RecordRef {
    match answer {
        Applied::Created { task, .. } => task,
        other => panic!("not created: {other:?}"),
    }
}

fn create(id: &str) -> Create<'_> {
    Create {
        id,
        name: "",
        payload: b"payload",
        profile: 0,
        priority: 5,
        retry: false,
        start: Start::Ready,
        open: None,
        recalled: Vec::new(),
        trace: "",
    }
}

fn trigger(target: RecordRef, open: Option<InstanceId>) -> Command<'static> {
    Command::Trigger { target, rerun: Rerun { open, ..Rerun::default() } }
}

/// The edit that gives a task the spec of `new`, written on the revision that it has.
fn edit<'a>(rig: &Rig, target: RecordRef, new: Create<'a>) -> Update<'a> {
    Update {
        target,
        revision: rig.state.revision_of(target),
        name: new.name,
        payload: new.payload,
        profile: new.profile,
        priority: new.priority,
        start: new.start,
        passed: None,
    }
}

fn close(token: Token, outcome: AttemptOutcome) -> Close<'static> {
    Close {
        slot: Slot(0),
        token,
        outcome,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: true,
        output: b"",
        error: "",
        tail: b"",
        again_after_ms: None,
    }
}

/// Ten seconds of fixed backoff.
fn profile(max_retries: u16) -> Profile {
    Profile {
        kind: "exec".into(),
        queue: "default".into(),
        retry: Retry {
            max_retries,
            backoff: Backoff::Fixed,
            backoff_base_ms: 10_000,
            backoff_max_ms: 60_000,
            no_retry_exit: alloc::vec![99],
        },
        run_timeout_ms: 60_000,
        key: "".into(),
        debounce: None,
        about: About::default(),
        conditions: None,
    }
}

fn recurring(overlap: Overlap, next: Option<Timestamp>) -> Start {
    let recurrence = Recurrence {
        rule: Rule::Every { period_ms: 60_000, start: None },
        misfire: Misfire::FireOnce,
        catch_up_ms: 1_000,
        overlap,
        details: Details::default(),
    };
    Start::Recurring { recurrence: Box::new(recurrence), next }
}
