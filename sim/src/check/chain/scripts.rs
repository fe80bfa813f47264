//! Short scripts of commands for a new state, with the answers that the docs promise (S67). They
//! reach what a simulated cluster is too small, too brief or too well behaved for: the fixed
//! limits, times that coincide exactly, hours of idleness, and history rows that no node writes.

mod capacity;
mod defaults;
mod lifecycles;
mod restores;

use dtask_core::id::{IndexKey, InstanceId, NodeId, RecordRef, RunNumber, Serial, Slot};
use dtask_core::member::FeatureLevels;
use dtask_core::spec::{
    Misfire, Overlap, Profile, QuotasUpdate, Recurrence, RecurrenceRule, ScheduleDetails,
    SettingsUpdate,
};
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::view::TaskView;
use dtask_core::state::{
    Applied, Changes, Command, Create, Fire, Open, RaiseLevel, Rerun, Start, State, Update,
};
use dtask_core::time::Timestamp;

use super::replicas::s66_lookups_agree;
use crate::check::{Verdict, Violation, hold};

const LEVELS: FeatureLevels = FeatureLevels::SUPPORTED;
const WORKER: InstanceId = InstanceId(1);
const REGISTER: Command =
    Command::RegisterInstance { instance: WORKER, name: "w", lease_ms: 20_000 };

/// Applies an entry for each line `second: commands => answer if fact,`. The answer is that to the
/// last command, and no other command may be refused. `it as "ID"` names another invariant than S67.
macro_rules! script {
    ($it:ident, $($lines:tt)+) => { script! { $it as "S67", $($lines)+ } };
    ($it:ident as $id:literal, $($second:literal: $commands:expr => $answer:pat $(if $fact:expr)?,)+) => {$(
        let commands = Vec::from_iter($commands);
        let answer = $it.apply($second, &commands)?;
        let line = stringify!($second: $commands => $answer $(if $fact)?);
        $crate::check::hold!($id, matches!(answer, $answer $(if $fact)?), "{answer:?} in {line}");
    )+};
}
use script;

/// Runs the short scripts, and the long script and the restores that `seed` selects.
pub fn run(seed: u64, mut profile: Profile) -> Verdict {
    (profile.queue, profile.retry.max_retries) = ("team/q".into(), 0);
    let scripts = lifecycles::SCRIPTS.into_iter().chain(defaults::SCRIPTS);
    let scripts = scripts.chain([restores::invalid_rows as Script]);
    for script in scripts.chain([capacity::SCRIPTS[seed as usize % capacity::SCRIPTS.len()]]) {
        script(&mut Bench::new(&profile)?)?;
    }
    restores::stories(seed, &profile)
}

type Script = fn(&mut Bench) -> Verdict;

/// A state at the newest level with one node and one worker.
struct Bench {
    state: State,
    /// The events of the latest entry.
    changes: Changes,
    /// The profile with the number 0 in each entry.
    profile: Profile,
}

impl Bench {
    fn new(profile: &Profile) -> Result<Self, Violation> {
        let state = State::new(IndexKey::default()).with_levels(LEVELS);
        let mut it = Self { state, changes: Changes::default(), profile: profile.clone() };
        let raise =
            |to| Command::RaiseLevel(RaiseLevel { to, release: "", members: vec![NodeId(1)] });
        let first = it.state.level() + 1;
        script! { it,
            0: [announce(1), REGISTER, raise(first)] => Applied::Refused(_),
            0: [raise(first + 1)] => Applied::Refused(_),
        }
        for to in first..=LEVELS.max {
            script! { it, 0: [raise(to)] => Applied::Done, }
        }
        Ok(it)
    }

    /// Applies an entry, and then the same index again, which must do nothing.
    fn apply(&mut self, second: i64, commands: &[Command]) -> Result<Applied, Violation> {
        let mut entry = EntryBuilder::new(self.state.level(), time(second));
        entry.intern(&self.profile);
        commands.iter().for_each(|command| _ = entry.push(command));
        let (state, data) = (&mut self.state, entry.finish());
        let index = state.applied_index() + 1;
        self.changes.clear();
        let is_applied = (0..2).all(|_| state.apply(index, &data, &mut self.changes).is_ok());
        let answers = &self.changes.answers;
        hold!("S5", is_applied && answers.len() == commands.len(), "{index} is not applied once");
        let early = answers.iter().rev().skip(1).find(|it| matches!(it, Applied::Refused(_)));
        hold!("S67", early.is_none(), "entry {index} of a script has the answer {early:?}");
        if (1..16).contains(&state.records()) && state.held_bytes() < 1 << 16 {
            state.check_consistency().map_err(|why| Violation::new("S6", why))?;
            s66_lookups_agree(state)?;
        }
        Ok(answers.last().copied().unwrap_or(Applied::Done))
    }

    fn task(&self, id: &str) -> RecordRef {
        self.state.find(id).unwrap_or(RecordRef { slot: Slot(u32::MAX), serial: Serial(0) })
    }

    fn view(&self, id: &str) -> Result<TaskView, Violation> {
        let view = self.state.task_view(self.task(id));
        view.ok_or_else(|| Violation::new("S7", format!("a script has lost its task {id}")))
    }

    /// Fires the schedule `s`. A run without conditions starts at once.
    fn fire(&self, second: i64, next: i64, is_backfill: bool) -> Command<'static> {
        let (target, fire_time, next) = (self.task("s"), time(second), Some(time(next)));
        let last = Fire::new(target, self.state.revision_of(target), fire_time);
        Command::Fire(Fire { next, open: Some(WORKER), is_backfill, ..last })
    }

    /// Starts the first attempt of a queued run of `s`.
    fn open(&self, run: u32) -> Command<'static> {
        let target = self.state.live_run(self.task("s"), RunNumber(run)).unwrap_or(self.task(""));
        Command::Open(Open { target, attempt: 1, instance: WORKER })
    }

    fn trigger<'a>(&self, rerun: Rerun<'a>) -> Command<'a> {
        Command::Trigger { target: self.task("s"), rerun }
    }

    fn update<'a>(&self, start: Start, edit: impl FnOnce(&mut Update<'a>)) -> Command<'a> {
        let (target, name, payload) = (self.task("s"), "", &[]);
        let (revision, skipped) = (self.state.revision_of(target), None);
        let mut it =
            Update { target, revision, name, payload, profile: 0, priority: 5, start, skipped };
        edit(&mut it);
        Command::Update(Box::new(it))
    }

    const fn store_all(&self) -> Command<'static> {
        Command::HistoryStored { epoch: 1, through: self.state.changes() }
    }
}

const fn time(second: i64) -> Timestamp {
    Timestamp::from_seconds(1_800_000_000 + second)
}

fn announce(node: u64) -> Command<'static> {
    Command::SetAddresses { node: NodeId(node), grpc: "node:1", http: "", levels: LEVELS }
}

/// The submit of a plain one-off task with the entry's first profile, after `edit`.
fn create<'a>(id: &'a str, edit: impl FnOnce(&mut Create<'a>)) -> Command<'a> {
    let mut it = Create {
        id,
        name: "",
        payload: b"",
        profile: 0,
        priority: 5,
        is_resend: false,
        start: Start::Ready,
        open: None,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    };
    edit(&mut it);
    Command::Create(it)
}

/// An interval whose runs may overlap, with its next fire time.
fn every(seconds: u64, next: Option<i64>, details: ScheduleDetails) -> Start {
    let rule = RecurrenceRule::Every { period_ms: 1_000 * seconds, start: None };
    let (misfire, overlap) = (Misfire::Skip, Overlap::Allow);
    let recurrence = Box::new(Recurrence { rule, misfire, catch_up_ms: 1_000, overlap, details });
    Start::Recurring { recurrence, next: next.map(time), position: Default::default() }
}

/// Creates the schedule `s`, which fires every 10 s.
fn schedule(details: ScheduleDetails) -> Command<'static> {
    create("s", |it| it.start = every(10, Some(10), details))
}

fn set_quotas(edit: impl FnOnce(&mut QuotasUpdate)) -> Command<'static> {
    let mut update = SettingsUpdate::default();
    edit(&mut update.quotas);
    Command::Settings(Box::new(update))
}
