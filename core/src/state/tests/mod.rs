//! Tests of the state machine, and their shared fixture. Most modules test one feature, while
//! `property` compares random command sequences with the reference model in `model`.

mod alarms;
mod appended;
mod attempt_details;
mod authorization;
mod debounce;
mod details;
mod durable;
mod edits;
mod grants;
mod history;
mod hooks;
mod ids;
mod invariants;
mod key_limits;
mod keys;
mod legacy;
mod levels;
mod model;
mod old_rules;
mod one_off;
mod overlap;
mod pauses;
mod plain;
mod property;
mod queues;
mod quota_settings;
mod quotas;
mod recurring;
mod reruns;
mod resends;
mod restore;
mod steps;
mod times;
mod troubles;
mod unique;
mod upcoming;

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Applied, Changes, Close, Command, Create, Open, Rerun, Start, State, Update};
use crate::id::{IndexKey, InstanceId, RecordRef, Slot, Token};
use crate::spec::{
    AttemptOutcome, Backoff, Misfire, Overlap, Profile, Recurrence, RecurrenceRule, RetryPolicy,
    ScheduleDetails, TaskMetadata,
};
use crate::state::command::entry::EntryBuilder;
use crate::time::Timestamp;

const KEY: IndexKey = IndexKey([7; 16]);
const WORKER: InstanceId = InstanceId(91);

/// A state with a log index and a clock, which checks its consistency after each entry.
struct StateFixture {
    state: State,
    index: u64,
    at: Timestamp,
    changes: Changes,
}

impl StateFixture {
    /// An empty state at second 1,000 with one registered worker.
    fn new() -> Self {
        Self::on(State::new(KEY))
    }

    /// Raises the state to `level`.
    fn at_level(mut self, level: u32) -> Self {
        self.one(levels::announce(1, crate::member::FeatureLevels::SUPPORTED));
        for to in self.state.level() + 1..=level {
            let members = [crate::id::NodeId(1)].into();
            self.one(Command::RaiseLevel(super::RaiseLevel { to, release: "", members }));
        }
        assert_eq!(self.state.level(), level);
        self
    }

    fn on(state: State) -> Self {
        let at = Timestamp::from_seconds(1_000);
        let mut rig = Self { state, index: 0, at, changes: Changes::default() };
        rig.run(&[Command::RegisterInstance { instance: WORKER, name: "w1", lease_ms: 0 }]);
        rig
    }

    /// Applies these commands as one entry and returns their results.
    fn run(&mut self, commands: &[Command<'_>]) -> Vec<Applied> {
        self.run_with(&profile(3), commands)
    }

    /// Like [`Self::run`], with `profile` as the entry's profile 0.
    fn run_with(&mut self, profile: &Profile, commands: &[Command<'_>]) -> Vec<Applied> {
        let mut builder = EntryBuilder::new(1, self.at);
        builder.intern(profile);
        for command in commands {
            builder.push(command);
        }
        self.apply(&builder.finish());
        core::mem::take(&mut self.changes.answers)
    }

    /// Applies one command without the consistency check, for loops where it would take minutes.
    fn run_unchecked(&mut self, profile: &Profile, command: Command<'_>) -> Applied {
        let mut builder = EntryBuilder::new(1, self.at);
        builder.intern(profile);
        builder.push(&command);
        self.index += 1;
        self.changes.clear();
        self.state.apply(self.index, &builder.finish(), &mut self.changes).expect("valid input");
        self.changes.answers[0]
    }

    fn apply(&mut self, entry: &[u8]) {
        self.index += 1;
        self.changes.clear();
        self.state.apply(self.index, entry, &mut self.changes).expect("supported level");
        self.state.check_consistency().expect("the state is consistent");
    }

    fn one(&mut self, command: Command<'_>) -> Applied {
        self.run(&[command])[0]
    }

    /// Advances replicated time with an empty entry.
    fn advance(&mut self, seconds: i64) {
        self.at = self.at.plus_micros(seconds * 1_000_000);
        self.run(&[]);
    }

    /// The number of ready runs that may start.
    fn ready_len(&self) -> usize {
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

    /// The status and reason of a task's latest run, as text.
    fn status(&self, id: &str) -> alloc::string::String {
        let run = self.state.find(id).and_then(|task| self.state.task_brief(task)?.last_run);
        run.map(|run| alloc::format!("{} {}", run.status.name(), run.reason).trim().into())
            .unwrap_or_default()
    }

    /// Replaces the state with a copy loaded from a snapshot.
    fn restart(&mut self) {
        let mut loader = super::snapshot::SnapshotLoader::new();
        self.state.begin_snapshot();
        loader
            .push(&self.state.step_snapshot(usize::MAX).expect("digest matches").data)
            .expect("valid input");
        self.state = loader.finish().expect("valid snapshot");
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
        is_resend: false,
        start: Start::Ready,
        open: None,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    }
}

fn trigger(target: RecordRef, open: Option<InstanceId>) -> Command<'static> {
    Command::Trigger { target, rerun: Rerun { open, ..Rerun::default() } }
}

/// An edit that gives a task the spec of `new`, based on its current revision.
fn edit<'a>(rig: &StateFixture, target: RecordRef, new: Create<'a>) -> Update<'a> {
    Update {
        target,
        revision: rig.state.revision_of(target),
        name: new.name,
        payload: new.payload,
        profile: new.profile,
        priority: new.priority,
        start: new.start,
        skipped: None,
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
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    }
}

/// A profile with a fixed backoff of 10 s.
fn profile(max_retries: u16) -> Profile {
    Profile {
        kind: "exec".into(),
        queue: "default".into(),
        retry: RetryPolicy {
            max_retries,
            backoff: Backoff::Fixed,
            backoff_base_ms: 10_000,
            backoff_max_ms: 60_000,
            no_retry_exit: alloc::vec![99],
        },
        run_timeout_ms: 60_000,
        key: "".into(),
        debounce: None,
        about: TaskMetadata::default(),
        conditions: None,
    }
}

fn recurring(overlap: Overlap, next: Option<Timestamp>) -> Start {
    let recurrence = Recurrence {
        rule: RecurrenceRule::Every { period_ms: 60_000, start: None },
        misfire: Misfire::FireOnce,
        catch_up_ms: 1_000,
        overlap,
        details: ScheduleDetails::default(),
    };
    Start::Recurring { recurrence: Box::new(recurrence), next, position: Default::default() }
}
