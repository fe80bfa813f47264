//! A ledger of tasks, runs and attempts, kept from the committed commands and their answers by
//! rules of its own: S8, S9, S11–S16 as far as the log can tell.
//!
//! It is dull on purpose: it knows no queues, no workers and no calendar but the independent one,
//! and never asks the state machine what it thinks.

mod alerts;
mod attempts;
mod backfill;
mod callers;
mod conditions;
mod context;
mod debounce;
mod details;
mod edits;
mod fires;
mod holds;
mod ids;
mod limits;
mod meaning;
mod overlap;
mod policy;
mod reasons;
mod record;
mod requests;
mod reruns;
mod revivals;
mod runs;
mod settings;
mod steps;
mod stops;

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::id::{InstanceId, RecordRef, Token};
use dtask_core::spec::{Profile, Rule};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Applied, Command, Create, Refusal, Start};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use self::callers::Callers;
use self::ids::said_by;
use self::limits::Limited;
use self::requests::Said;
use super::timetable::Timetable;
use super::{Verdict, Violation, hold};

pub use self::callers::s31_acts_have_their_actors;
pub use self::holds::{Skipped, Touched};
pub use self::meaning::{After, Meaning};
pub use self::record::{Attempt, End, Kind, Record};

/// The ledger.
#[derive(Debug, Default)]
pub struct Ledger {
    records: BTreeMap<u64, Record>,
    attempts: BTreeMap<Token, Attempt>,
    by_id: BTreeMap<Box<str>, u64>,
    /// Request ids: what they stand for, and since when.
    requests: BTreeMap<Box<str>, (Said, Timestamp)>,
    /// How many ids, of ended and deleted tasks and of requests, went into the table at most.
    ids_kept: u64,
    /// How many of them the table keeps.
    ids_max: u64,
    newest_token: Token,
    at: Timestamp,
    /// Which entry is taken in.
    index: u64,
    open_by_instance: BTreeMap<InstanceId, u32>,
    /// The newest attempt that each instance was given.
    newest_of: BTreeMap<InstanceId, Token>,
    /// Runs that have not ended.
    unfinished: BTreeSet<u64>,
    /// Recurring tasks.
    schedules: BTreeSet<u64>,
    /// Paused queues, and since which entry; the empty name stands for the cluster.
    valves: BTreeMap<Box<str>, u64>,
    /// When the cluster last went on without what it had missed.
    skips_through: Option<Timestamp>,
    /// Queues that ever were.
    valves_known: BTreeSet<Box<str>>,
    /// The entry by which a queue was last paused or limited, or let go on.
    moved: BTreeMap<Box<str>, u64>,
    /// Paused tasks.
    paused: BTreeSet<u64>,
    /// Queues that do not let everything start.
    limits: BTreeMap<Box<str>, Limited>,
    /// Open attempts by queue.
    open_in: BTreeMap<Box<str>, u32>,
    /// The same by queue and key.
    open_of_key: BTreeMap<(Box<str>, Box<str>), u32>,
    /// What the entry's commands were about.
    touched: Touched,
    /// How often the same plan was refused.
    refused: BTreeMap<(u64, u64), u32>,
    callers: Callers,
    flows: conditions::Flows,
    alerts: alerts::Alerts,
    defaults: settings::Defaults,
}

/// What a command sees of its entry.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    /// Its place in the log.
    pub index: u64,
    /// Replicated time.
    pub at: Timestamp,
    /// Its bytes, for its own table of profiles.
    pub bytes: &'a EntryRef<'a>,
}

impl Ledger {
    /// An empty one, of a cluster that keeps so many ended ids (P8.2).
    pub fn keeping_ended_ids(ids_max: u64) -> Self {
        Self { ids_max, ..Self::default() }
    }

    /// S16: replicated time never falls.
    pub fn s16_replicated_time_never_falls(&mut self, index: u64, at: Timestamp) -> Verdict {
        hold!("S16", at >= self.at, "entry {index} says {at} after {}", self.at);
        self.at = at;
        self.close_window();
        Ok(())
    }

    /// Takes a command and its answer in.
    pub fn take(
        &mut self,
        entry: Entry<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        if self.index != entry.index {
            self.callers.begin();
        }
        self.index = entry.index;
        if let Command::By(by) = command {
            self.callers.speak(by.as_ref());
            return Ok(Meaning::Nothing);
        }
        match command {
            Command::Create(create) => self.learn(create.payload),
            Command::Update(update) => self.learn(update.payload),
            _ => {}
        }
        if self.s22_a_caller_reaches_no_further(entry, command, answer)? {
            return Ok(Meaning::Forbidden);
        }
        match command {
            Command::Create(create) => self.create(entry, create, answer),
            Command::Open(open) => match answer {
                Applied::Opened { token, target } => {
                    hold!("S12", target == open.target, "open of {:?} hit {target:?}", open.target);
                    self.open(entry, target, token, open.instance)
                }
                _ => self.refused((open.target.serial.0, u64::from(open.attempt)), answer),
            },
            Command::Begin { workers, .. } => self.begin_steps(entry, workers, answer),
            Command::Save { token, data } => {
                let open = self.attempts.get(token).filter(|attempt| attempt.outcome.is_none());
                if let Some(run) = open.and_then(|attempt| self.records.get_mut(&attempt.serial)) {
                    run.flow.saved.push(data.to_vec());
                }
                Ok(Meaning::Nothing)
            }
            Command::Close(close) => self.close(entry, close, answer),
            Command::Fire(fire) if fire.again => self.fire_again(entry, fire, answer),
            Command::Fire(fire) => self.fire(entry, fire, answer),
            // All simulated nodes have the same time zone tables.
            Command::Reschedule(moved) => {
                Err(Violation::new("S15", format!("a correct fire time is moved: {moved:?}")))
            }
            Command::Backfill(backfill) => self.backfill(entry, backfill, answer),
            Command::Cancel { target, key } => self.cancel(entry, *target, *key, answer),
            Command::Claim { request, content } => {
                self.request(entry.at, request, Said::Tasks(*content), answer)
            }
            Command::Trigger { target, rerun } => {
                self.rerun(entry, target.serial.0, *rerun, answer)
            }
            Command::Again { past, rerun } => {
                self.of_past(past, answer, |it| it.rerun(entry, past.serial.0, *rerun, answer))
            }
            Command::DeletePast { past, cancel } => {
                self.of_past(past, answer, |it| it.delete(entry, past.serial.0, *cancel, answer))
            }
            Command::Revive { past, next } => {
                self.of_past(past, answer, |it| it.revive(entry, past.serial.0, *next, answer))
            }
            Command::Delete { target, cancel } => {
                self.delete(entry, target.serial.0, *cancel, answer)
            }
            Command::HistoryDropped { .. } => {
                Ok(if answer == Applied::Done { Meaning::Dropped } else { Meaning::Nothing })
            }
            Command::HistoryStored { epoch, through } if answer == Applied::Done => {
                Ok(Meaning::Stored { epoch: *epoch, through: *through })
            }
            Command::Update(update) => self.update(entry, update, answer),
            Command::Pause { target, note: _ } => self.pause(entry, target.serial.0, answer),
            Command::Resume { target, onward } => {
                self.resume(entry, target.serial.0, *onward, answer)
            }
            Command::Valve { queue, pause } => {
                self.set_valve(entry, queue, pause.is_some(), answer);
                Ok(Meaning::Nothing)
            }
            Command::SkipAhead => {
                if answer == Applied::Done && self.valves.contains_key("") {
                    self.skips_through = Some(entry.at);
                }
                self.set_valve(entry, "", false, answer);
                Ok(Meaning::Nothing)
            }
            Command::Limit { queue, new } => {
                self.set_limits(queue, new, answer);
                Ok(Meaning::Nothing)
            }
            Command::Settings(update) => {
                self.update_settings(update, answer).map(|()| Meaning::Nothing)
            }
            Command::Fault { fault, active, .. } => {
                self.note_fault(*fault, *active);
                Ok(Meaning::Nothing)
            }
            // Whom doors let in is judged there (S22).
            Command::Pass { .. }
            | Command::TimeOut { .. }
            | Command::RegisterInstance { .. }
            | Command::RetireInstance { .. }
            | Command::HistoryStored { .. }
            | Command::SetAddresses { .. }
            | Command::By(_)
            | Command::RaiseLevel(_) => Ok(Meaning::Nothing),
        }
    }

    fn create(
        &mut self,
        entry: Entry<'_>,
        create: &Create<'_>,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        let Ok(profile) = entry.bytes.profile(create.profile) else {
            return Err(Violation::new("S8", format!("entry {} lacks a profile", entry.index)));
        };
        let said = said_by(create.id, create.name, create.priority, create.payload, &create.start);
        let (task, opened) = match answer {
            Applied::Created { task, opened } => (task, opened),
            Applied::Repeated { .. } => {
                return self.s9_a_repeat_says_the_same(entry, create.id, (said, &profile));
            }
            Applied::Refused(Refusal::Deleted) => {
                self.s9_a_re_send_lost_its_task(entry, create)?;
                return Ok(Meaning::DeletedSince);
            }
            Applied::Refused(Refusal::IdConflict) => {
                self.s9_a_conflict_says_something_else(entry, create.id, (said, &profile))?;
                return Ok(Meaning::Conflict);
            }
            _ => return Ok(Meaning::Nothing),
        };
        let after = self.s9_one_id_one_task(entry, create, (said, &profile))?;
        let (kind, not_before) = match &create.start {
            Start::Ready => (Kind::OneShot, Timestamp::default()),
            Start::At(at) => (Kind::OneShot, *at),
            Start::Recurring { recurrence, next } => {
                let timetable = next.and_then(|next| Timetable::of(recurrence, next));
                if let (Some(timetable), Some(next)) = (&timetable, next) {
                    hold!(
                        "S15",
                        timetable.names(*next),
                        "task {} first fires at {next}, which {timetable:?} does not name",
                        create.id
                    );
                    // A period begins with its origin, however far ahead that lies.
                    let begins = matches!(recurrence.rule, Rule::Every { start: Some(start), .. }
                        if start == *next);
                    let before = if begins { 0 } else { timetable.between(entry.at, *next) };
                    hold!("S15", before == 0, "{} leaves {before} out before {next}", create.id);
                }
                let recurring = Kind::Recurring {
                    recurrence: recurrence.clone(),
                    timetable,
                    next: *next,
                    taken: BTreeSet::new(),
                    unfinished: BTreeSet::new(),
                    closing: next.is_none().then_some(End::Exhausted),
                    counted: 0,
                    rests: false,
                    hand: None,
                };
                (recurring, Timestamp::MAX)
            }
        };
        let serial = task.serial.0;
        self.add(task, create.id.into(), kind, profile, not_before)?;
        self.by_id.insert(create.id.into(), serial);
        if let Some(record) = self.records.get_mut(&serial) {
            (record.said, record.payload) = (said, xxh3_64(create.payload));
            record.priority = create.priority;
            record.trace = create.trace.into();
        }
        self.close_if_over(serial, entry.at);
        self.meet(serial, entry.at);
        if let Some(token) = opened {
            let instance = create.open.unwrap_or_default();
            self.open(entry, task, token, instance)?;
        }
        Ok(Meaning::Created { serial, opened: opened.is_some(), after })
    }

    fn add(
        &mut self,
        named: RecordRef,
        id: Box<str>,
        kind: Kind,
        profile: Profile,
        not_before: Timestamp,
    ) -> Verdict {
        let serial = named.serial.0;
        hold!("S8", !self.records.contains_key(&serial), "serial {serial} is given twice");
        match kind {
            Kind::OneShot | Kind::Run { .. } => self.unfinished.insert(serial),
            Kind::Recurring { .. } | Kind::Again { .. } => self.schedules.insert(serial),
        };
        let parent = match kind {
            Kind::Run { parent } => self.records.get(&parent),
            Kind::OneShot | Kind::Recurring { .. } | Kind::Again { .. } => None,
        };
        let priority = parent.map_or(0, |task| task.priority);
        let fire_time =
            Some(not_before).filter(|at| ![Timestamp::default(), Timestamp::MAX].contains(at));
        let record = Record {
            slot: named.slot,
            id,
            kind,
            runs: Vec::new(),
            profile,
            priority,
            not_before,
            due_by: not_before,
            open: None,
            counted: 0,
            cancelled: false,
            done: None,
            done_at: Timestamp::default(),
            back_at: 0,
            deleted: false,
            said: 0,
            payload: 0,
            trace: Box::default(),
            revision: 1,
            first: None,
            former: Vec::new(),
            began: None,
            by_hand: false,
            beside: false,
            backfilled: false,
            own: None,
            fire_time,
            repeats: false,
            fired_at: Timestamp::default(),
            failures: 0,
            paused: None,
            pauses: 0,
            resumed_at: Timestamp::default(),
            row: debounce::Row::default(),
            flow: conditions::Flow::default(),
        };
        self.records.insert(serial, record);
        self.watch(serial);
        self.come_after(serial);
        Ok(())
    }

    /// The record of a serial.
    pub fn record(&self, serial: u64) -> Option<&Record> {
        self.records.get(&serial)
    }

    /// The newest creation of an id.
    pub fn find(&self, id: &str) -> Option<(u64, &Record)> {
        let serial = *self.by_id.get(id)?;
        self.records.get(&serial).map(|record| (serial, record))
    }

    /// The attempt of a token.
    pub fn attempt(&self, token: Token) -> Option<&Attempt> {
        self.attempts.get(&token)
    }

    /// How many attempts an instance has open.
    pub fn open_of(&self, instance: InstanceId) -> u32 {
        self.open_by_instance.get(&instance).copied().unwrap_or(0)
    }

    /// The newest attempt that an instance was given.
    pub fn newest_of(&self, instance: InstanceId) -> Token {
        self.newest_of.get(&instance).copied().unwrap_or_default()
    }

    /// All attempts by token.
    pub fn attempts(&self) -> impl Iterator<Item = (Token, &Attempt)> {
        self.attempts.iter().map(|(&token, attempt)| (token, attempt))
    }

    /// All records by serial.
    pub fn records(&self) -> impl Iterator<Item = (u64, &Record)> {
        self.records.iter().map(|(&serial, record)| (serial, record))
    }

    /// The newest replicated time.
    pub const fn at(&self) -> Timestamp {
        self.at
    }

    /// How many ids, of ended and deleted tasks and of requests, went into the table of P8.2 at
    /// most.
    pub const fn ids_kept(&self) -> u64 {
        self.ids_kept
    }
}
