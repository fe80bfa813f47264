//! An independent model of tasks, runs, attempts and queues, built from the committed commands and
//! their answers. It favors simple scans over indexes and shares no logic with `core`, so that the
//! two do not make the same mistake.

mod access;
mod alerts;
mod assignments;
mod attempts;
mod audit_details;
mod backfill;
mod calendar_ends;
mod calendar_fires;
mod calendars;
mod callers;
mod children;
mod conditions;
mod creation;
mod debounce;
mod derived;
mod details;
mod edits;
mod error_classes;
mod escalations;
mod eviction;
mod fires;
mod hooks;
mod ids;
mod journal_rows;
mod journals;
mod key_limits;
mod limits;
mod listings;
mod observation;
mod overlap;
mod pauses;
mod plans;
mod policy;
mod reasons;
mod record;
mod refusals;
mod rejections;
mod requests;
mod reruns;
mod resends;
mod reuse;
mod revivals;
mod runs;
mod sessions;
mod settings;
mod started;
mod steps;
mod stops;
mod troubles;
mod unique;
mod views;
mod waiting;
mod waits;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::id::{InstanceId, Token};
use dtask_core::spec::StopReason;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::view::PauseView;
use dtask_core::state::{Applied, Command, PrincipalRef, State};
use dtask_core::time::Timestamp;

use self::callers::Callers;

use self::limits::LimitModel;
use self::requests::RequestContent;

use super::{Verdict, Violation, hold};

pub use self::access::queue_matches;
pub use self::observation::{LedgerEvent, PriorTask};
pub use self::pauses::Touched;
pub use self::plans::is_planned;
pub use self::record::{FinalStatus, LedgerAttempt, LedgerRecord, RecordKind};
pub use self::unique::Holder;
pub use self::waiting::Causes;

/// The model of everything that the log has done so far.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    records: BTreeMap<u64, LedgerRecord>,
    attempts: BTreeMap<Token, LedgerAttempt>,
    by_id: BTreeMap<Box<str>, u64>,
    /// The request that each request id stands for, and when it was first seen.
    requests: BTreeMap<Box<str>, (RequestContent, Timestamp)>,
    /// An upper bound on the ids that have entered the deduplication table.
    ids_kept: u64,
    /// The log continues from a backup, so any id may have been lost.
    is_restored: bool,
    ids_kept_by_partition: BTreeMap<(Box<str>, resends::IdKind), u64>,
    /// The ids and keys that a marked resend was the first to use.
    resent: BTreeSet<Box<str>>,
    /// The capacity of the deduplication table.
    ids_max: u64,
    /// The next number of the deduplication table after the latest complete entry.
    next_dedup_number: u64,
    newest_token: Token,
    at: Timestamp,
    /// The feature level of the current command or, after the last command, of the state.
    level: u32,
    /// The time of the latest entry with a command below level 5.
    below_level_5_at: Timestamp,
    /// The index of the current entry.
    index: u64,
    open_by_instance: BTreeMap<InstanceId, u32>,
    newest_of: BTreeMap<InstanceId, Token>,
    /// The serials of unfinished runs.
    unfinished: BTreeSet<u64>,
    /// The serials of all schedules.
    schedules: BTreeSet<u64>,
    /// Paused queues, each with the index of the entry that paused it. The empty name stands for
    /// the cluster.
    queue_pauses: BTreeMap<Box<str>, (u64, PauseView)>,
    /// When the cluster was last resumed without its missed fire times.
    skips_through: Option<Timestamp>,
    /// Queues that were ever paused.
    ever_paused: BTreeSet<Box<str>>,
    /// The index of the latest entry that paused, resumed or limited each queue.
    queue_changes: BTreeMap<Box<str>, u64>,
    /// The serials of paused tasks.
    paused: BTreeSet<u64>,
    limits: BTreeMap<Box<str>, LimitModel>,
    /// Queues that ever had a key rate or were ordered.
    ever_demoting: BTreeSet<Box<str>>,
    /// The number of open attempts by queue.
    open_in: BTreeMap<Box<str>, u32>,
    /// The number of open attempts by queue and concurrency key.
    open_of_key: BTreeMap<(Box<str>, Box<str>), u32>,
    touched: Touched,
    /// How often each plan was refused, by serial and attempt number or fire time.
    refused: BTreeMap<(u64, u64), u32>,
    /// The entries in which a planned command was refused for a lasting reason.
    refused_plans: BTreeSet<u64>,
    callers: Callers,
    calendars: calendars::CalendarVersions,
    /// The occurrences of each schedule whose calendars move its fire times, by serial.
    plans: BTreeMap<u64, calendar_fires::Plan>,
    waits: waits::WaitModel,
    journals: journal_rows::JournalRows,
    flows: conditions::ConditionsModel,
    alerts: alerts::Alerts,
    /// When each compensation that needs an operator first failed, by its id.
    failed_compensations: BTreeMap<Box<str>, Timestamp>,
    hooks: hooks::HooksModel,
    unique: unique::UniqueModel,
    defaults: settings::SettingsModel,
    /// The time of the first entry.
    first_at: Timestamp,
    instances: BTreeMap<InstanceId, workers::RegisteredWorker>,
    /// The stops that the current entry must send to workers.
    stops: BTreeSet<(Token, StopReason)>,
    /// The serial of the latest finished task.
    last_finished: u64,
    expiring: Option<eviction::ExpiringId>,
    /// The size of the largest payload, in bytes.
    largest_payload: u64,
    /// The size of each payload in bytes, by its hash.
    payload_sizes: BTreeMap<u64, usize>,
}

/// The log entry that contains the current command.
#[derive(Clone, Copy)]
pub struct EntryContext<'a> {
    pub index: u64,
    pub at: Timestamp,
    /// The encoded entry, which has the table of profiles.
    pub bytes: &'a EntryRef<'a>,
    /// The caller of the current command, if the cluster authenticates callers.
    pub by: Option<PrincipalRef<'a>>,
    /// The feature level at which the current command is applied.
    pub level: u32,
}

impl Ledger {
    /// An empty ledger for a cluster whose deduplication table holds `ids_max` ids (P8.2).
    pub fn with_dedup_capacity(ids_max: u64) -> Self {
        Self { ids_max, ..Self::default() }
    }

    /// Begins an entry. S16: replicated time never decreases.
    pub fn s16_time_never_decreases(&mut self, index: u64, at: Timestamp) -> Verdict {
        hold!("S16", at >= self.at, "entry {index} says {at} after {}", self.at);
        if self.first_at == Timestamp::default() {
            self.first_at = at;
        }
        (self.at, self.index) = (at, index);
        self.close_window();
        Ok(())
    }

    /// Checks a command and its answer, and applies it to the ledger.
    pub fn apply(
        &mut self,
        entry: EntryContext<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        self.level = entry.level;
        if !self.is_at_level_5() {
            self.below_level_5_at = entry.at;
        }
        self.expect_hooks_of_skipped_fires();
        match command {
            Command::Create(create) => self.remember_table(create.payload),
            Command::Update(update) => self.remember_table(update.payload),
            Command::Trigger { rerun, .. } | Command::Rerun { rerun, .. } => {
                self.remember_table(rerun.payload.unwrap_or_default())
            }
            _ => {}
        }
        if self.s22_command_is_authorized(entry, command, answer)? {
            return Ok(LedgerEvent::Forbidden);
        }
        self.s67_refusal_has_a_reason(entry, command, answer)?;
        self.note_refused_plan(command, answer);
        match command {
            Command::Create(create) => self.create(entry, create, answer),
            Command::Open(open) => match answer {
                Applied::Opened { token, target } => {
                    hold!("S12", target == open.target, "open of {:?} hit {target:?}", open.target);
                    self.open(entry, target, token, open.instance)
                }
                _ => self.count_refusal((open.target.serial.0, u64::from(open.attempt)), answer),
            },
            Command::Begin { workers, .. } => self.begin_steps(entry, workers, answer),
            Command::Save { token, data } => self.save(*token, data, answer),
            Command::Write(write) => self.write_journal(write, answer),
            Command::SendEvent(event) => self.send_event(event, answer),
            Command::Close(close) => self.close(entry, close, answer),
            Command::Fire(fire) if fire.is_backfill => self.fire_backfill(entry, fire, answer),
            Command::Fire(fire) => self.fire(entry, fire, answer),
            Command::Reschedule(moved) => self.reschedule(moved, answer),
            Command::RaiseLevel(raise)
                if raise.to == dtask_core::member::LEVEL_5 && answer == Applied::Done =>
            {
                self.ignore_passed_ends();
                Ok(LedgerEvent::Nothing)
            }
            Command::SetCalendar(change) => {
                self.s128_calendar_change_is_answered(change, answer).map(|()| LedgerEvent::Nothing)
            }
            Command::Backfill(backfill) => self.backfill(entry, backfill, answer),
            Command::Cancel { target, key } => self.cancel(entry, *target, *key, answer),
            Command::Claim { request, content } => {
                self.request(entry.at, (request, false), RequestContent::Tasks(*content), answer)
            }
            Command::Trigger { target, rerun } => {
                self.rerun(entry, target.serial.0, *rerun, answer)
            }
            Command::Rerun { archived, rerun } => self.with_archived_task(archived, answer, |it| {
                it.rerun(entry, archived.serial.0, *rerun, answer)
            }),
            Command::DeleteArchived { archived, cancel } => {
                self.with_archived_task(archived, answer, |it| {
                    it.delete(archived.serial.0, *cancel, answer)
                })
            }
            Command::Revive { archived, next } => self.with_archived_task(archived, answer, |it| {
                it.revive(entry, archived, *next, answer)
            }),
            Command::Delete { target, cancel } => self.delete(target.serial.0, *cancel, answer),
            Command::HistoryDropped { .. } => Ok(if answer == Applied::Done {
                LedgerEvent::Dropped
            } else {
                LedgerEvent::Nothing
            }),
            Command::HistoryStored { epoch, through } if answer == Applied::Done => {
                Ok(LedgerEvent::Stored { epoch: *epoch, through: *through })
            }
            Command::Update(update) => self.update(entry, update, answer),
            Command::Pause { target, note } => self.pause(target.serial.0, note, answer),
            Command::Resume { target, resume_point } => {
                self.resume(entry, target.serial.0, resume_point.as_ref(), answer)
            }
            Command::SetQueuePause { queue, pause } => {
                self.set_queue_pause(entry, queue, *pause, answer);
                Ok(LedgerEvent::Nothing)
            }
            Command::SkipAhead => {
                if answer == Applied::Done && self.queue_pauses.contains_key("") {
                    self.skips_through = Some(entry.at);
                }
                self.set_queue_pause(entry, "", None, answer);
                Ok(LedgerEvent::Nothing)
            }
            Command::Limit { queue, new } => {
                self.set_limits(queue, new, answer);
                Ok(LedgerEvent::Nothing)
            }
            Command::Settings(update) => {
                self.update_settings(update, answer).map(|()| LedgerEvent::Nothing)
            }
            Command::Fault { fault, active, .. } => {
                self.record_fault(*fault, *active);
                Ok(LedgerEvent::Nothing)
            }
            Command::Trouble(notice) => self.record_trouble(notice).map(|()| LedgerEvent::Nothing),
            Command::Erase { id, serial } => {
                if answer == Applied::Done {
                    self.erase_compensations(id);
                }
                let is_live = self.record(serial.0).is_some_and(|task| task.done.is_none());
                hold!(
                    "S117",
                    answer != Applied::Done || !is_live,
                    "{command:?} erases an unfinished task"
                );
                Ok(LedgerEvent::Nothing)
            }
            Command::Observe(wait) => {
                self.s81_wait_entry_is_news(wait, answer).map(|()| LedgerEvent::Nothing)
            }
            Command::TimeOut { token, .. } => {
                self.time_out(*token);
                Ok(LedgerEvent::Nothing)
            }
            Command::RegisterInstance { .. } | Command::RetireInstance { .. } => {
                self.update_instances(command, answer).map(|()| LedgerEvent::Nothing)
            }
            Command::SetGrant { .. }
            | Command::HistoryStored { .. }
            | Command::SetAddresses { .. }
            | Command::OnBehalfOf(_)
            | Command::RaiseLevel(_) => Ok(LedgerEvent::Nothing),
        }
    }

    /// Compares the calendars, and the tokens and queues that the entry may have changed.
    pub fn check_tokens_and_queues(&self, state: &State, tokens_changed: bool) -> Verdict {
        if tokens_changed || self.index.is_multiple_of(64) {
            self.s22_grants_match(state.grants())?;
        }
        self.s128_calendars_match(state.calendars())?;
        for (queue, _) in self.queue_changes.iter().filter(|(_, index)| **index == self.index) {
            self.s66_queue_matches(&state.queue(queue))?;
        }
        for queue in self.limited_queues() {
            let (found, expected) = (state.capacity_of(queue) > 0, self.has_room(queue));
            hold!(
                "S21",
                found == expected,
                "queue {queue} has room: {found}, with {:?}",
                self.limits[queue]
            );
        }
        Ok(())
    }

    const fn is_at_level_5(&self) -> bool {
        self.level >= dtask_core::member::LEVEL_5
    }

    /// The serial of a run's task. A task is its own.
    pub(super) fn task_of(&self, serial: u64) -> u64 {
        match self.record(serial).map(|record| &record.kind) {
            Some(RecordKind::Run { parent }) => *parent,
            Some(RecordKind::OneOff | RecordKind::Recurring { .. } | RecordKind::Rerun { .. })
            | None => serial,
        }
    }

    pub fn record(&self, serial: u64) -> Option<&LedgerRecord> {
        self.records.get(&serial)
    }

    /// The newest task with this id, and its serial.
    pub fn find(&self, id: &str) -> Option<(u64, &LedgerRecord)> {
        let serial = *self.by_id.get(id)?;
        self.records.get(&serial).map(|record| (serial, record))
    }

    /// The task ids from `first` on, in order.
    pub fn ids_from(&self, first: &str) -> impl Iterator<Item = &str> {
        self.by_id.range(Box::<str>::from(first)..).map(|(id, _)| &**id)
    }

    pub fn attempt(&self, token: Token) -> Option<&LedgerAttempt> {
        self.attempts.get(&token)
    }

    /// The number of open attempts of a worker instance.
    pub fn open_of(&self, instance: InstanceId) -> u32 {
        self.open_by_instance.get(&instance).copied().unwrap_or(0)
    }

    /// The fencing token of the newest attempt of a worker instance.
    pub fn newest_of(&self, instance: InstanceId) -> Token {
        self.newest_of.get(&instance).copied().unwrap_or_default()
    }

    pub fn attempts(&self) -> impl DoubleEndedIterator<Item = (Token, &LedgerAttempt)> {
        self.attempts.iter().map(|(&token, attempt)| (token, attempt))
    }

    pub fn records(&self) -> impl DoubleEndedIterator<Item = (u64, &LedgerRecord)> {
        self.records.iter().map(|(&serial, record)| (serial, record))
    }

    /// The replicated time of the latest entry.
    pub const fn at(&self) -> Timestamp {
        self.at
    }

    /// An upper bound on the ids that have entered the deduplication table (P8.2).
    pub const fn ids_kept(&self) -> u64 {
        self.ids_kept
    }
}
