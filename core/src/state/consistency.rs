//! A full consistency check of the state, which recomputes every index, counter and digest. Tests,
//! the simulators and restores run it between entries.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::State;
use crate::id::InstanceId;
use crate::state::digest::{Digest, record_hash, seed};
use crate::state::index::queues::QueueId;
use crate::state::index::table::id_hash;
use crate::state::outbox::BacklogSize;
use crate::state::rows::codec;
use crate::state::rows::grants::put_named_grant;
use crate::state::rows::limits::put_limits;
use crate::state::rows::record::{Phase, Record, flag};
use crate::state::rows::run_conditions::Dependency;
use crate::state::rows::tags::kind;
use crate::state::view::RunCause;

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
        demand!(self.dirty.is_empty(), "{} records are still touched", self.dirty.len());
        let mut counts = RecordCounts::default();
        for slot in 0..self.slab.end() {
            if let Some(record) = self.slab.get(slot) {
                self.verify_record(slot, record, &mut counts)?;
            }
        }
        self.verify_counts(&counts)?;
        self.verify_ready(&counts)?;
        self.verify_timers(&counts)?;
        self.verify_attempts(&counts)?;
        self.verify_run_conditions()?;
        let (shares, known) = (self.recompute_usage(), &self.classes.usage);
        demand!(shares == *known, "P12.10: usage is {shares:?}, recorded {known:?}");
        self.verify_digest()
    }

    /// Upholds S10: a run with dependencies waits for an unfinished task, or has a due alarm.
    fn verify_run_conditions(&self) -> Result<(), String> {
        demand!(self.run_conditions.is_consistent(), "alarms, waits or results are miscounted");
        for (slot, course) in self.run_conditions.all() {
            let run = self.slab.get(slot).filter(|run| !run.has(flag::RECURRING));
            demand!(run.is_some(), "slot {slot} has run conditions but no run");
            let mut awaited =
                course.dependencies().iter().filter_map(Dependency::awaits).peekable();
            let moves =
                awaited.peek().is_some() || course.head.alarm.is_some_and(|at| at <= self.meta.at);
            let waits = course.head.waits || !course.steps().is_empty();
            demand!(moves || !waits, "S10: slot {slot} waits for nothing: {course:?}");
            let live = awaited.all(|task| self.record(task).is_some_and(|task| !task.is_done()));
            demand!(live, "S10: slot {slot} waits for a finished task: {course:?}");
        }
        Ok(())
    }

    fn verify_record(
        &self,
        slot: u32,
        record: &Record,
        into: &mut RecordCounts,
    ) -> Result<(), String> {
        let name = record.reference(slot);
        let meta = &self.meta;
        demand!(record.serial < meta.next_serial, "{name:?}: its serial was never issued");
        demand!(record.last_token < meta.next_token, "{name:?}: its token was never issued");
        demand!(!record.has(flag::TOUCHED), "{name:?}: touched between entries");
        demand!(record.change <= self.changes(), "{name:?}: its change has no number");
        let profile = self.profiles.get(record.profile);
        demand!(profile.is_some(), "{name:?}: its profile is gone");
        let retries = profile.map_or(0, |held| held.profile.retry.max_retries);
        demand!(record.failures <= retries, "S14: {name:?} counts {} failures", record.failures);
        *into.profiles.entry(record.profile).or_default() += 1;
        into.records += 1;
        into.bytes += record.body.bytes().len() as u64;
        // Upholds S10: an unfinished record is in exactly one structure that will advance it.
        match record.phase {
            Phase::Waiting { .. } => into.waiting += 1,
            // Upholds S32: a run is queued if and only if nothing holds it.
            Phase::Ready { .. } => {
                demand!(self.hold_of(slot, record).is_none(), "S32: {name:?} is queued and held");
                into.ready += 1;
                if let Some(run) = self.keyed_run(slot) {
                    let own = self.classes.keys.queued(run.key).any(|other| other == slot);
                    demand!(own, "S32: {name:?} is queued but not in the key index");
                    into.keys[0] += 1;
                }
            }
            Phase::Held => {
                demand!(self.hold_of(slot, record).is_some(), "S32: nothing holds {name:?}");
            }
            Phase::BehindKey => {
                demand!(self.hold_of(slot, record).is_none(), "S32: {name:?} waits, and is held");
                let Some(run) = self.keyed_run(slot) else {
                    return Err(format!("S32: {name:?} waits for a key but has none"));
                };
                let keys = &self.classes.keys;
                let behind = keys.waiters(run.group()).any(|other| other == slot);
                let waits = keys.has_queued(&run) || self.key_capacity(run.key) == 0;
                demand!(behind && waits, "S32: no run with its key is ahead of {name:?}");
                into.keys[1] += 1;
            }
            Phase::Running => {
                into.running += 1;
                into.keys[2] += usize::from(profile.is_some_and(|held| held.key.is_some()));
                let open = self.attempts.open(record.last_token);
                let own =
                    open.is_some_and(|open| open.slot == slot && open.serial == record.serial);
                demand!(own, "S10: {name:?} runs without an open attempt");
                let class = profile.and_then(|held| self.classes.get(held.class));
                if let Some(class) = class
                    && open.is_some_and(|open| open.instance != InstanceId::SCHEDULER)
                {
                    *into.open.entry(class.queue).or_default() += 1;
                }
            }
            Phase::Scheduled => {
                let schedule = self.schedules.get(slot);
                let moves = schedule.is_some_and(|s| {
                    s.next_run_at.is_some() || !s.live.is_empty() || s.backfill.is_some()
                });
                demand!(moves, "S10: {name:?} has neither a fire time nor a run");
            }
            Phase::Done(_) => into.pinned.add_record(record.body.bytes().len() as u64),
        }
        demand!(self.is_debounce_indexed(slot), "{name:?}: it is not indexed for debounce");
        let extras = self.extras.get(&slot);
        demand!(
            extras.is_some() == record.has(flag::EXTRAS),
            "{name:?}: its extras are {extras:?}"
        );
        for kept in extras.iter().flat_map(|extras| &extras.retained) {
            let own = kept.hash == self.digest.content(&kept.payload);
            demand!(own, "{name:?}: the payload that runs {:?} keep has changed", kept.runs);
        }
        into.extras += usize::from(extras.is_some());
        into.bytes += extras.map_or(0, |extras| extras.bytes());
        if let Some(schedule) = self.schedules.get(slot) {
            let paused = extras.is_some_and(|extras| extras.paused.is_some());
            demand!(
                schedule.is_paused == paused,
                "{name:?}: its schedule is paused: {}",
                schedule.is_paused
            );
        }
        if record.has(flag::RECURRING) {
            demand!(self.schedules.get(slot).is_some(), "{name:?}: its schedule is missing");
            into.schedules += 1;
        }
        if record.has(flag::RUN) {
            let head = record.body.run_head();
            let parent = self.record(head.parent);
            demand!(parent.is_some(), "{name:?}: its task {:?} is gone", head.parent);
            let live =
                self.schedules.get(head.parent.slot.0).and_then(|s| s.live.get(&head.number.0));
            let listed = live == Some(&slot);
            demand!(listed != record.is_done(), "{name:?}: listed as unfinished: {listed}");
            *into.children.entry(head.parent.slot.0).or_default() += 1;
        } else {
            into.live += u64::from(!record.is_done());
            let hash = id_hash(self.key, record.body.id_bytes());
            let named = !record.has(flag::ID_RELEASED);
            into.tasks += 1;
            into.nameless += usize::from(!named);
            let indexed = self.ids.live(hash, |held| held == slot).is_some();
            demand!(indexed == named, "S9: {name:?} is in the id index: {indexed}");
            demand!(named || record.has(flag::DELETED), "S9: {name:?} has lost its id");
            let before = self.ids.finished(hash).filter(|ended| named && !ended.deleted);
            let same = before.is_none_or(|ended| ended.serial == record.serial);
            demand!(same, "S9: {name:?} has a dedup entry of another incarnation");
        }
        if record.is_done() {
            let unstored = record.change > self.stored()
                || self
                    .attempts
                    .get(record.last_token)
                    .is_some_and(|last| last.change > self.stored())
                || self.schedules.get(slot).is_some_and(|schedule| schedule.children > 0);
            demand!(unstored, "{name:?}: terminal and stored, but in memory");
        }
        Ok(())
    }

    fn verify_counts(&self, counts: &RecordCounts) -> Result<(), String> {
        demand!(counts.records == self.slab.len(), "the slab counts {}", self.slab.len());
        let named = counts.tasks - counts.nameless;
        demand!(named == self.ids.live_len(), "the ids hold {}", self.ids.live_len());
        demand!(counts.tasks == self.ids.tasks_len(), "the ids count {}", self.ids.tasks_len());
        demand!(counts.live == self.live_tasks, "live tasks are {}", self.live_tasks);
        let counted = self.classes.queues.all_open();
        demand!(counts.open == counted, "{:?} are open, {counted:?} counted", counts.open);
        let shared = self.classes.keys.counts();
        demand!(counts.keys == shared, "{:?} share keys, {shared:?} are known", counts.keys);
        let waiting: u64 = self.classes.keys.waiting().values().sum();
        demand!(waiting == shared[1] as u64, "{waiting} wait behind others of their key");
        demand!(self.classes.keys.is_settled(), "a key is still touched");
        demand!(counts.extras == self.extras.len(), "{} extras", self.extras.len());
        demand!(counts.schedules == self.schedules.len(), "{} schedules", self.schedules.len());
        demand!(counts.profiles.len() == self.profiles.len(), "{} profiles", self.profiles.len());
        for (&number, &count) in &counts.profiles {
            let refs = self.profiles.refs(number);
            demand!(refs == count, "profile {number} counts {refs}, {count} name it");
        }
        for slot in 0..self.slab.end() {
            let Some(schedule) = self.schedules.get(slot) else { continue };
            let children = counts.children.get(&slot).copied().unwrap_or(0);
            demand!(schedule.children == children, "slot {slot} counts {} runs", schedule.children);
            for (&number, &run) in &schedule.recorded {
                let head = self.slab.get(run).map(|run| run.body.run_head());
                let fits = head.is_some_and(|it| it.parent.slot.0 == slot && it.number.0 == number);
                demand!(fits, "slot {slot} has lost its recorded run {number}");
            }
            let runs = schedule.live.values().filter_map(|run| self.slab.get(*run));
            let again = runs.filter(|run| run.body.run_head().cause == RunCause::Backfill).count();
            demand!(schedule.backfilling as usize == again, "slot {slot} backfills {again} runs");
        }
        for queue in self.pauses.keys().chain(self.limits.keys()) {
            let found = self.classes.queues.find(queue).and_then(|it| self.classes.queues.get(it));
            let (is, shown) = (self.gate_of(queue), found.map(|queue| queue.gate));
            demand!(shown == Some(is), "queue {queue} has the gate {shown:?}; its rows say {is:?}");
        }
        let indexed = self.ids.live_len() + self.ids.dedup_len();
        demand!(indexed == self.ids.index_len(), "the id index holds {}", self.ids.index_len());
        for (known, judged) in self.schedules.expected_sets() {
            demand!(*known == judged, "{judged:?} fail, lag or backfill, {known:?} are known");
        }
        let planned = self.schedules.due().count();
        demand!(planned == self.schedules.due_len(), "the schedules' order differs");
        for (next, serial, slot) in self.schedules.due() {
            let planned = self.schedules.get(slot).and_then(|schedule| schedule.next_run_at);
            let known = self.slab.get(slot).is_some_and(|record| record.serial == serial);
            demand!(known && planned == Some(next), "slot {slot} is planned for {next}");
        }
        Ok(())
    }

    fn verify_ready(&self, counts: &RecordCounts) -> Result<(), String> {
        let mut seen = 0;
        for class in self.nonempty_classes() {
            let mut before: Option<super::ReadyRun> = None;
            let mut len = 0;
            for run in self.ready(class.class) {
                len += 1;
                demand!(len <= class.len, "{class:?}: its list does not end");
                let own = self.class_of(run.target) == Some((class.queue, class.kind));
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

    fn verify_timers(&self, counts: &RecordCounts) -> Result<(), String> {
        let len = self.timers.len();
        demand!(len == counts.waiting, "S10: {} wait, {len} timers", counts.waiting);
        for (place, due, slot) in self.timers.positions() {
            let matches = self.slab.get(slot).is_some_and(|record| {
                matches!(record.phase, Phase::Waiting { until, position, .. }
                    if until == due && position as usize == place)
            });
            demand!(matches, "the timer at {place} is not slot {slot}'s");
        }
        Ok(())
    }

    fn verify_attempts(&self, counts: &RecordCounts) -> Result<(), String> {
        let open = self.attempts.open_len();
        demand!(open == counts.running, "S11: {} run, {open} are open", counts.running);
        let (mut token, mut held, mut bytes) = (0, BTreeMap::new(), counts.bytes);
        let mut pinned = counts.pinned;
        while let Some((found, attempt)) = self.attempts.first_from(token) {
            token = found + 1;
            demand!(found < self.meta.next_token, "S11: token {found} was never issued");
            let entry: &mut (u32, u32) = held.entry(attempt.instance).or_default();
            entry.0 += u32::from(attempt.result.is_none());
            entry.1 += 1;
            if let Some(ending) = &attempt.result {
                bytes += ending.bytes();
                pinned.add_attempt(ending.bytes());
            }
            let own = self.slab.get(attempt.slot).is_some_and(|r| r.serial == attempt.serial);
            demand!(own, "attempt {found}: its run has left memory before it");
            let last =
                self.slab.get(attempt.slot).is_some_and(|r| r.is_done() && r.last_token == found);
            let unstored = attempt.result.is_none() || attempt.change > self.stored() || last;
            demand!(unstored, "attempt {found}: closed and stored, but in memory");
        }
        for (number, entry) in &self.journal {
            let unstored = (self.stored() + 1..=self.changes()).contains(number);
            demand!(unstored, "journal entry {number}: stored, but in memory");
            pinned.add_attempt(entry.bytes());
        }
        demand!(bytes == self.held_bytes, "{} bytes are held, not {bytes}", self.held_bytes);
        demand!(
            pinned == self.backlog,
            "P9.5: {:?} wait for history, not {pinned:?}",
            self.backlog
        );
        for (id, known) in self.instances.all() {
            let (open, all) = held.get(&id).copied().unwrap_or_default();
            demand!(known.open == open && known.attempts == all, "instance {id} counts {known:?}");
        }
        let names =
            held.keys().all(|&id| id == InstanceId::SCHEDULER || self.instances.get(id).is_some());
        demand!(names, "an attempt's instance is unknown");
        Ok(())
    }

    fn verify_digest(&self) -> Result<(), String> {
        let mut digest = Digest::new(seed(self.key));
        for slot in 0..self.slab.end() {
            let Some(record) = self.slab.get(slot) else { continue };
            let row = record_hash(
                &mut digest,
                &self.profiles,
                (&self.schedules, &self.extras),
                slot,
                record,
            );
            digest.add(row);
            let row = digest.body(slot, record.serial, &record.body);
            digest.add(row);
        }
        let mut token = 0;
        while let Some((found, attempt)) = self.attempts.first_from(token) {
            token = found + 1;
            let row = digest.attempt(found, attempt);
            digest.add(row);
        }
        for (id, known) in self.instances.all() {
            let row = digest.row(kind::INSTANCE, |out| codec::put_instance(out, id, known));
            digest.add(row);
        }
        for (&node, member) in &self.members {
            let row = digest.row(kind::MEMBER, |out| codec::put_member(out, node, member));
            digest.add(row);
        }
        for (queue, limits) in &self.limits {
            let row = digest.row(kind::LIMIT, |out| put_limits(out, queue, limits));
            digest.add(row);
        }
        for (name, pass) in &self.grants {
            let row = digest.row(kind::GRANT, |out| put_named_grant(out, name, pass));
            digest.add(row);
        }
        if let Some(settings) = &self.settings {
            let row = digest.row(kind::SETTINGS, |out| settings.put(out));
            digest.add(row);
        }
        for (&number, entry) in &self.journal {
            let row = digest.journal_entry(number, entry);
            digest.add(row);
        }
        for (slot, course) in self.run_conditions.all() {
            let rows = digest.run_conditions(slot, course);
            digest.add(rows);
        }
        if let Some(through) = self.skips_through {
            let row = digest.skips(through);
            digest.add(row);
        }
        for (queue, at) in &self.resumed {
            let row = digest.resumed(queue, *at);
            digest.add(row);
        }
        for (queue, pause) in &self.pauses {
            let row = digest.row(kind::PAUSE, |out| codec::put_queue_pause(out, queue, pause));
            digest.add(row);
        }
        let table = self.ids.table();
        for partition in table.partitions() {
            let entries = table.positions(partition).filter_map(|it| table.get(partition, it));
            for (number, ended) in entries {
                let row = digest.dedup_entry(number, &ended);
                digest.add(row);
            }
        }
        for (partition, mark) in table.marks() {
            let row = digest.eviction_mark(partition, mark);
            digest.add(row);
        }
        demand!(digest.sum == self.digest.sum, "the digest differs from the rows'");
        Ok(())
    }
}

/// Totals from a scan of all records, to compare with the state's own counters.
#[derive(Default)]
struct RecordCounts {
    records: usize,
    tasks: usize,
    nameless: usize,
    live: u64,
    waiting: usize,
    ready: usize,
    running: usize,
    schedules: usize,
    extras: usize,
    open: BTreeMap<QueueId, u32>,
    /// Runs with a concurrency key that are queued, waiting and running.
    keys: [usize; 3],
    bytes: u64,
    pinned: BacklogSize,
    profiles: BTreeMap<u32, u32>,
    children: BTreeMap<u32, u32>,
}
