//! A full consistency check of the state, which recomputes every index, counter and digest. Tests,
//! the simulators and restores run it between entries.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::State;
use crate::id::{InstanceId, Slot};
use crate::state::digest::{Digest, Sign};
use crate::state::index::queues::QueueId;
use crate::state::index::table::id_hash;
use crate::state::rows::record::{Phase, Record, flag};
use crate::state::rows::run_conditions::{Dependency, RunConditions};
use crate::state::tables::RecordTotals;
use crate::state::view::RunCause;
use crate::state::{durable, keys};

/// Returns early with a formatted finding unless the condition holds.
macro_rules! demand {
    ($condition:expr, $($finding:tt)+) => {
        if !$condition {
            return Err(format!($($finding)+));
        }
    };
}

impl State {
    /// Checks every invariant that must hold between entries, in time linear in the state's size.
    /// Fails with a description of the first violation.
    pub fn check_consistency(&self) -> Result<(), String> {
        let touched = self.records.touched().len();
        demand!(touched == 0, "{touched} records are still touched");
        let mut counts = RecordCounts::default();
        for slot in self.records.slab().slots() {
            if let Some(record) = self.records.get(slot) {
                verify_record(self, slot, record, &mut counts)?;
            }
        }
        verify_counts(self, &counts)?;
        verify_ready(self, &counts)?;
        verify_timers(self, &counts)?;
        verify_attempts(self, &counts)?;
        verify_run_conditions(self)?;
        let (shares, known) = (self.recompute_usage(), &self.classes.usage);
        demand!(shares == *known, "P12.10: usage is {shares:?}, recorded {known:?}");
        verify_digest(self)
    }
}

/// Upholds S10: a run with dependencies waits for an unfinished task, or has a due alarm.
fn verify_run_conditions(state: &State) -> Result<(), String> {
    let conditions = state.records.all_conditions();
    demand!(conditions.is_consistent(), "alarms, waits or results are miscounted");
    for (slot, course) in conditions.all() {
        let run = state.records.get(slot).filter(|run| !run.has(flag::RECURRING));
        demand!(run.is_some(), "slot {slot} has run conditions but no run");
        let mut awaited = course.dependencies().iter().filter_map(Dependency::awaits).peekable();
        let moves =
            awaited.peek().is_some() || course.head.alarm.is_some_and(|at| at <= state.meta.at);
        let waits = course.head.waits || !course.steps().is_empty();
        demand!(moves || !waits, "S10: slot {slot} waits for nothing: {course:?}");
        let live = awaited.all(|task| state.record(task).is_some_and(|task| !task.is_done()));
        demand!(live, "S10: slot {slot} waits for a finished task: {course:?}");
        let due = course.journal().and_then(|journal| journal.first_due());
        let is_watched = due.is_none_or(|due| course.head.alarm.is_some_and(|at| at <= due));
        demand!(is_watched, "L22: slot {slot} has no alarm for its wait until {due:?}");
        verify_family(state, slot, course)?;
    }
    Ok(())
}

/// A run and the tasks that it waits for name each other (P19.6), and an ending advances (P19.7).
fn verify_family(state: &State, slot: Slot, own: &RunConditions) -> Result<(), String> {
    let run = state.records.reference(slot);
    if let Some(link) = &own.head.parent {
        let parent = state.record(link.run).and_then(|_| state.records.journal(link.run.slot));
        let is_listed = parent.is_some_and(|journal| {
            journal.children().get(&link.name) == Some(&run)
                || journal.head.ending.as_ref().is_some_and(|it| it.compensation == Some(run))
        });
        demand!(is_listed, "P19.6: the parent of {run:?} does not wait for it: {link:?}");
    }
    let Some(journal) = own.journal() else { return Ok(()) };
    let compensation = journal.head.ending.as_ref().and_then(|it| it.compensation);
    for task in journal.children().values().copied().chain(compensation) {
        let link = state.records.conditions(task.slot).and_then(|it| it.head.parent.as_ref());
        let is_live = state.record(task).is_some_and(|it| !it.is_done());
        let is_linked = is_live && link.is_some_and(|link| link.run == run);
        demand!(is_linked, "P19.6: {run:?} waits for {task:?}, which will not report to it");
    }
    let moves = !journal.children().is_empty()
        || compensation.is_some()
        || own.head.alarm.is_some_and(|at| at <= state.meta.at);
    let is_held = state.record(run).is_some_and(|it| it.phase == Phase::Held);
    demand!(journal.head.ending.is_none() || moves && is_held, "P19.7: {run:?} cannot end");
    Ok(())
}

fn verify_record(
    state: &State,
    slot: Slot,
    record: &Record,
    into: &mut RecordCounts,
) -> Result<(), String> {
    let name = record.reference(slot);
    let meta = &state.meta;
    demand!(record.serial < meta.next_serial, "{name:?}: its serial was never issued");
    demand!(record.last_token < meta.next_token, "{name:?}: its token was never issued");
    demand!(!record.has(flag::TOUCHED), "{name:?}: touched between entries");
    demand!(record.change <= state.changes(), "{name:?}: its change has no number");
    let profile = state.records.profiles().get(record.profile);
    demand!(profile.is_some(), "{name:?}: its profile is gone");
    let retries = profile.map_or(0, |held| held.profile.retry.max_retries);
    demand!(record.failures <= retries, "S14: {name:?} counts {} failures", record.failures);
    *into.profiles.entry(record.profile).or_default() += 1;
    into.records += 1;
    into.totals.bytes += record.body.bytes().len() as u64;
    into.keys[3] += usize::from(record.is_retry() && profile.is_some_and(|it| it.key.is_some()));
    if let Some(class) = profile.and_then(|it| state.classes.get(it.class))
        && record.is_waiting()
    {
        into.queues.entry(class.queue).or_default().1 += 1;
    }
    let is_next = |key| state.next_in_order(key).is_none_or(|next| next == slot);
    let is_held = || state.records.hold_of(slot, record).is_some();
    // Upholds S10: an unfinished record is in exactly one structure that will advance it.
    match record.phase {
        Phase::Waiting { .. } => into.waiting += 1,
        // Upholds S32: a run is queued if and only if nothing holds it.
        Phase::Ready { .. } => {
            demand!(!is_held(), "S32: {name:?} is queued and held");
            into.ready += 1;
            if let Some(run) = state.records.keyed_run(slot) {
                let own = state.classes.keys.queued(run.key).any(|other| other == slot);
                demand!(own, "S32: {name:?} is queued but not in the key index");
                let may_start = is_next(run.key) && state.key_closed_until(run.key).is_none();
                demand!(may_start, "S32: {name:?} is queued against its key's rate or order");
                into.keys[0] += 1;
            }
        }
        Phase::Held => {
            let cause = state.records.cause_of_hold(slot, record);
            demand!(cause.is_some(), "S32: nothing holds {name:?}");
        }
        Phase::BehindKey => {
            demand!(!is_held(), "S32: {name:?} waits, and is held");
            let Some(run) = state.records.keyed_run(slot) else {
                return Err(format!("S32: {name:?} waits for a key but has none"));
            };
            let keys = &state.classes.keys;
            let behind = keys.waiters(run.group()).any(|other| other == slot);
            let waits =
                keys.has_queued(&run) || state.key_capacity(run.key) == 0 || !is_next(run.key);
            demand!(behind && waits, "S32: no run with its key is ahead of {name:?}");
            into.keys[1] += 1;
        }
        Phase::Running => {
            into.running += 1;
            into.keys[2] += usize::from(profile.is_some_and(|held| held.key.is_some()));
            let open = state.attempts.open(record.last_token);
            let own = open.is_some_and(|open| open.slot == slot && open.serial == record.serial);
            demand!(own, "S10: {name:?} runs without an open attempt");
            let class = profile.and_then(|held| state.classes.get(held.class));
            if let Some(class) = class
                && open.is_some_and(|open| open.instance != InstanceId::SCHEDULER)
            {
                into.queues.entry(class.queue).or_default().0 += 1;
            }
        }
        Phase::Scheduled => {
            let schedule = state.records.series(slot);
            let moves = schedule.is_some_and(|s| {
                s.next_run_at.is_some() || !s.live.is_empty() || s.backfill.is_some()
            });
            demand!(moves, "S10: {name:?} has neither a fire time nor a run");
        }
        Phase::Done(_) => {
            into.totals.finished += 1;
            into.totals.finished_bytes += record.body.bytes().len() as u64;
        }
    }
    demand!(keys::is_debounce_indexed(state, slot), "{name:?}: it is not indexed for debounce");
    demand!(
        !durable::is_orphan(state, slot) || durable::is_aborting(state, slot),
        "P19.7: {name:?} has no parent"
    );
    let extras = state.records.extras(slot);
    demand!(extras.is_some() == record.has(flag::EXTRAS), "{name:?}: its extras are {extras:?}");
    for kept in extras.iter().flat_map(|extras| &extras.retained) {
        let own = kept.hash == state.records.payload_hash(&kept.payload);
        demand!(own, "{name:?}: the payload that runs {:?} keep has changed", kept.runs);
    }
    into.extras += usize::from(extras.is_some());
    into.totals.bytes += extras.map_or(0, |extras| extras.bytes());
    if let Some(schedule) = state.records.series(slot) {
        let paused = extras.is_some_and(|extras| extras.paused.is_some());
        demand!(
            schedule.is_paused == paused,
            "{name:?}: its schedule is paused: {}",
            schedule.is_paused
        );
    }
    if record.has(flag::RECURRING) {
        demand!(state.records.series(slot).is_some(), "{name:?}: its schedule is missing");
        into.schedules += 1;
    }
    if record.has(flag::RUN) {
        let head = record.body.run_head();
        let parent = state.record(head.parent);
        demand!(parent.is_some(), "{name:?}: its task {:?} is gone", head.parent);
        let live = state.records.series(head.parent.slot).and_then(|s| s.live.get(&head.number.0));
        let listed = live == Some(&slot);
        demand!(listed != record.is_done(), "{name:?}: listed as unfinished: {listed}");
        *into.children.entry(head.parent.slot).or_default() += 1;
    } else {
        into.totals.live_tasks += u64::from(!record.is_done());
        let hash = id_hash(state.key, record.body.id_bytes());
        let named = !record.has(flag::ID_RELEASED);
        into.tasks += 1;
        if let Some(key) = state.records.unique_key_at(slot).filter(|_| !record.is_done()) {
            let holds = state.records.unique_holders(key).any(|holder| holder == slot);
            demand!(holds, "S111: {name:?} does not hold its unique key");
            into.unique += 1;
        }
        into.nameless += usize::from(!named);
        let indexed = state.ids.live(hash, |held| held == slot).is_some();
        demand!(indexed == named, "S9: {name:?} is in the id index: {indexed}");
        demand!(named || record.has(flag::DELETED), "S9: {name:?} has lost its id");
        let before = state.ids.finished(hash).filter(|ended| named && !ended.deleted);
        let same = before.is_none_or(|ended| ended.serial == record.serial);
        demand!(same, "S9: {name:?} has a dedup entry of another incarnation");
    }
    if record.is_done() {
        let unstored = record.change > state.stored()
            || state
                .attempts
                .get(record.last_token)
                .is_some_and(|last| last.change > state.stored())
            || state.records.series(slot).is_some_and(|schedule| schedule.children > 0);
        demand!(unstored, "{name:?}: terminal and stored, but in memory");
    }
    Ok(())
}

fn verify_counts(state: &State, counts: &RecordCounts) -> Result<(), String> {
    demand!(counts.records == state.records(), "the slab counts {}", state.records());
    let named = counts.tasks - counts.nameless;
    demand!(named == state.ids.live_len(), "the ids hold {}", state.ids.live_len());
    demand!(counts.tasks == state.ids.tasks_len(), "the ids count {}", state.ids.tasks_len());
    let holders = state.records.unique_len();
    demand!(counts.unique == holders, "S111: {holders} tasks hold unique keys");
    let totals = state.records.totals();
    demand!(counts.totals == totals, "P9.5: {totals:?} are counted, not {:?}", counts.totals);
    for (id, queue) in state.classes.queues.all() {
        let found = counts.queues.get(&id).copied().unwrap_or_default();
        demand!(found == (queue.open, queue.waiting), "{found:?} run and wait in {queue:?}");
    }
    let shared = state.classes.keys.counts();
    demand!(counts.keys == shared, "{:?} share keys, {shared:?} are known", counts.keys);
    let waiting: u64 = state.classes.keys.waiting().values().sum();
    demand!(waiting == shared[1] as u64, "{waiting} wait behind others of their key");
    demand!(state.classes.keys.is_settled(), "a key is still touched");
    demand!(
        counts.extras == state.records.all_extras().len(),
        "{} extras",
        state.records.all_extras().len()
    );
    demand!(
        counts.schedules == state.records.schedules().len(),
        "{} schedules",
        state.records.schedules().len()
    );
    demand!(
        counts.profiles.len() == state.records.profiles().len(),
        "{} profiles",
        state.records.profiles().len()
    );
    for (&number, &count) in &counts.profiles {
        let refs = state.records.profiles().refs(number);
        demand!(refs == count, "profile {number} counts {refs}, {count} name it");
    }
    for slot in state.records.slab().slots() {
        let Some(schedule) = state.records.series(slot) else { continue };
        let children = counts.children.get(&slot).copied().unwrap_or(0);
        demand!(schedule.children == children, "slot {slot} counts {} runs", schedule.children);
        for (&number, &run) in &schedule.recorded {
            let head = state.records.get(run).map(|run| run.body.run_head());
            let fits = head.is_some_and(|it| it.parent.slot == slot && it.number.0 == number);
            demand!(fits, "slot {slot} has lost its recorded run {number}");
        }
        let runs = schedule.live.values().filter_map(|run| state.records.get(*run));
        let again = runs.filter(|run| run.body.run_head().cause == RunCause::Backfill).count();
        demand!(schedule.backfilling as usize == again, "slot {slot} backfills {again} runs");
    }
    for queue in state.cluster.pauses.keys().chain(state.cluster.limits.keys()) {
        let found = state.classes.queues.find(queue).and_then(|it| state.classes.queues.get(it));
        let (is, shown) = (state.gate_of(queue), found.map(|queue| queue.gate));
        demand!(shown == Some(is), "queue {queue} has the gate {shown:?}; its rows say {is:?}");
    }
    let indexed = state.ids.live_len() + state.ids.dedup_len();
    demand!(indexed == state.ids.index_len(), "the id index holds {}", state.ids.index_len());
    for (known, judged) in state.records.schedules().expected_sets() {
        demand!(*known == judged, "{judged:?} fail, lag or backfill, {known:?} are known");
    }
    let planned = state.records.schedules().due().count();
    demand!(planned == state.records.schedules().due_len(), "the schedules' order differs");
    for (next, serial, slot) in state.records.schedules().due() {
        let planned = state.records.series(slot).and_then(|schedule| schedule.planned());
        let known = state.records.get(slot).is_some_and(|record| record.serial == serial);
        demand!(known && planned == Some(next), "slot {slot} is planned for {next}");
    }
    Ok(())
}

fn verify_ready(state: &State, counts: &RecordCounts) -> Result<(), String> {
    let mut seen = 0;
    for class in state.nonempty_classes() {
        let mut before: Option<super::ReadyRun> = None;
        let mut len = 0;
        for run in state.ready(class.class) {
            len += 1;
            demand!(len <= class.len, "{class:?}: its list does not end");
            let own = state.class_of(run.target) == Some((class.queue, class.kind));
            demand!(own, "{run:?}: it is in a foreign class");
            let ordered = before.is_none_or(|before| {
                before.priority > run.priority
                    || before.priority == run.priority && before.sequence < run.sequence
            });
            demand!(ordered, "{run:?}: out of order after {before:?}");
            before = Some(run);
        }
        demand!(len == class.len, "{class:?}: {len} are linked");
        seen += len;
    }
    demand!(seen == counts.ready, "S10: {} are ready, {seen} are listed", counts.ready);
    Ok(())
}

fn verify_timers(state: &State, counts: &RecordCounts) -> Result<(), String> {
    let len = state.records.timers().len();
    demand!(len == counts.waiting, "S10: {} wait, {len} timers", counts.waiting);
    for (place, due, slot) in state.records.timers().positions() {
        let matches = state.records.get(slot).is_some_and(|record| {
            matches!(record.phase, Phase::Waiting { until, position, .. }
                if until == due && position as usize == place)
        });
        demand!(matches, "the timer at {place} is not slot {slot}'s");
    }
    Ok(())
}

fn verify_attempts(state: &State, counts: &RecordCounts) -> Result<(), String> {
    let open = state.attempts.open_len();
    demand!(open == counts.running, "S11: {} run, {open} are open", counts.running);
    let (mut token, mut held, mut bytes) = (0, BTreeMap::new(), 0);
    while let Some((found, attempt)) = state.attempts.first_from(token) {
        token = found + 1;
        demand!(found < state.meta.next_token, "S11: token {found} was never issued");
        let entry: &mut (u32, u32) = held.entry(attempt.instance).or_default();
        entry.0 += u32::from(attempt.result.is_none());
        entry.1 += 1;
        if let Some(ending) = &attempt.result {
            bytes += ending.bytes();
        }
        let own = state.records.get(attempt.slot).is_some_and(|r| r.serial == attempt.serial);
        demand!(own, "attempt {found}: its run has left memory before it");
        let last = state
            .records
            .get(attempt.slot)
            .filter(|r| r.is_done() || state.records.ending(attempt.slot).is_some())
            .is_some_and(|r| r.last_token == found);
        let unstored = attempt.result.is_none() || attempt.change > state.stored() || last;
        demand!(unstored, "attempt {found}: closed and stored, but in memory");
    }
    demand!(bytes == state.attempts.bytes(), "P9.5: the attempts hold {bytes} bytes");
    for number in state.appended.entries().keys() {
        let unstored = (state.stored() + 1..=state.changes()).contains(number);
        demand!(unstored, "appended row {number}: stored, but in memory");
    }
    let bytes: u64 = state.appended.entries().values().map(|entry| entry.bytes()).sum();
    demand!(bytes == state.appended.bytes(), "P9.5: the appended rows hold {bytes} bytes");
    let instances = state.attempts.instances();
    for (id, known) in instances.iter() {
        let (open, all) = held.get(id).copied().unwrap_or_default();
        demand!(known.open == open && known.attempts == all, "instance {id} counts {known:?}");
    }
    let names = held.keys().all(|&id| id == InstanceId::SCHEDULER || instances.contains_key(&id));
    demand!(names, "an attempt's instance is unknown");
    Ok(())
}

fn verify_digest(state: &State) -> Result<(), String> {
    let mut digest = Digest::new(state.key);
    for slot in state.records.slab().slots() {
        if let Some(record) = state.records.get(slot) {
            state.records.add_rows_to(&mut digest, slot, record);
        }
    }
    let mut token = 0;
    while let Some((found, attempt)) = state.attempts.first_from(token) {
        token = found + 1;
        digest.attempt(Sign::Add, found, attempt);
    }
    for table in
        state.small_tables().into_iter().chain([state.claims.table(), state.key_rates.table()])
    {
        table.visit(&mut |kind, put| digest.row(Sign::Add, kind, put));
    }
    for (&number, entry) in state.appended.entries() {
        digest.row(Sign::Add, entry.kind(), |out| entry.put(out, number));
    }
    let table = state.ids.table();
    for partition in table.partitions() {
        let entries = table.positions(partition).filter_map(|it| table.get(partition, it));
        for (number, ended) in entries {
            digest.dedup_entry(Sign::Add, number, &ended);
        }
    }
    for (partition, mark) in table.marks() {
        digest.eviction_mark(Sign::Add, partition, mark);
    }
    demand!(digest.sum() == state.rows_digest(), "the digest differs from the rows'");
    Ok(())
}

/// Totals from a scan of all records, to compare with the state's own counters.
#[derive(Default)]
struct RecordCounts {
    records: usize,
    tasks: usize,
    nameless: usize,
    /// Unfinished tasks with a unique key.
    unique: usize,

    waiting: usize,
    ready: usize,
    running: usize,
    schedules: usize,
    extras: usize,
    /// The open attempts and the waiting runs of each queue.
    queues: BTreeMap<QueueId, (u32, u64)>,
    /// Runs with a concurrency key that are queued, waiting, running and between two attempts.
    keys: [usize; 4],
    totals: RecordTotals,
    profiles: BTreeMap<u32, u32>,
    children: BTreeMap<Slot, u32>,
}
