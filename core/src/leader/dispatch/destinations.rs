//! Splits the classes of `http` runs by their destinations, so that a run goes only to a worker
//! that may send it (S145), and delays no run for another worker (L30).
//!
//! A run belongs to the *part* of its class for the longest prefix of its destination that any
//! worker has declared. The same workers therefore allow all runs of a part. Until a worker
//! declares a prefix, no class is split and no payload is read.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound::{Included, Unbounded};

use super::ids::{Lane, PartId};
use crate::id::{RecordRef, Slot};
use crate::leader::workers::sessions::Sessions;
use crate::spec::WorkerRequirements;
use crate::spec::destination::{AllowedUrls, DestinationReader};
use crate::state::{ClassId, ReadyCursor, ReadyRun, State};

/// The part of the runs without a valid payload. Any worker takes them, and reports the error.
const UNREADABLE: PartId = 0;
/// The most runs that one plan files beyond those that have just changed: a few milliseconds (P1.3).
/// Each 4 KiB of a payload count as another run.
pub(super) const SLICE_RUNS: usize = 5_000;
/// The prefixes that are kept for workers which have left, so that a restart moves no runs.
const UNUSED_PREFIXES_MAX: usize = 1_000;

/// A run's priority and sequence number.
type Position = (u8, u64);
type Runs = BTreeMap<Position, Slot>;

/// The ready `http` runs, by the prefix of their destination.
#[derive(Debug, Default)]
pub(super) struct Destinations {
    read: Option<DestinationReader>,
    /// The known prefixes. Unless there are none, the empty one is among them.
    ids: BTreeMap<Box<str>, PartId>,
    prefixes: BTreeMap<PartId, Box<str>>,
    last_id: PartId,
    /// How many prefixes were in use when the unused ones were last forgotten.
    used: usize,
    /// The parts whose runs may now belong to another prefix.
    outdated: BTreeSet<PartId>,
    parts: BTreeMap<Lane, Runs>,
    places: BTreeMap<Slot, (Lane, Position)>,
    /// The clock of the state's log at the last refresh.
    seen: Option<u64>,
    /// The slots that are left to be filed.
    backlog: Vec<Slot>,
}

/// A position in a lane: for each priority, the first run that has not been passed.
#[derive(Clone, Copy, Debug)]
pub(super) struct LaneCursor<'a> {
    pub(super) heads: ReadyCursor,
    /// `None` for a whole class, whose runs the state links.
    runs: Option<&'a Runs>,
}

impl Destinations {
    pub(super) fn new(read: DestinationReader) -> Self {
        Self { read: Some(read), ..Self::default() }
    }

    /// Whether any worker has declared its allowed URLs.
    pub(super) fn is_active(&self) -> bool {
        !self.ids.is_empty()
    }

    pub(super) const fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Adds the prefixes of a worker that has connected.
    pub(super) fn learn(&mut self, urls: &AllowedUrls) {
        for prefix in [""].into_iter().chain(urls.prefixes()) {
            if !self.ids.contains_key(prefix) {
                self.outdated.insert(self.longest_prefix(prefix));
                self.last_id += 1;
                self.ids.insert(prefix.into(), self.last_id);
                self.prefixes.insert(self.last_id, prefix.into());
            }
        }
    }

    /// Files the runs that have changed, and returns the lanes that this has changed.
    pub(super) fn refresh(&mut self, state: &State, sessions: &Sessions) -> BTreeSet<Lane> {
        let mut changed = BTreeSet::new();
        if !self.is_active() {
            return changed;
        }
        if self.ids.len() > 2 * self.used + UNUSED_PREFIXES_MAX {
            self.forget_unused(sessions);
        }
        let (log, mut budget) = (state.request_changes(), SLICE_RUNS);
        if let Some(slots) = self.seen.replace(log.clock()).and_then(|seen| log.since(seen)) {
            // Nothing starts until the backlog is empty, so a stream of submits must not outrun it.
            self.backlog.extend(slots.inspect(|_| budget += 1));
        } else {
            self.backlog = self.places.keys().copied().collect();
            for class in state.ready_class_ids().filter(|class| state.sends_requests(*class)) {
                changed.insert(Lane::whole(class));
                self.backlog.extend(state.ready(class).map(|run| run.target.slot));
            }
        }
        if !self.outdated.is_empty() {
            let outdated = core::mem::take(&mut self.outdated);
            let is_outdated = |lane: &Lane| lane.part.is_some_and(|it| outdated.contains(&it));
            let parts = self.parts.iter().filter(|(lane, _)| is_outdated(lane));
            self.backlog.extend(parts.flat_map(|(_, runs)| runs.values()));
        }
        let mut cost = 0;
        while cost < budget
            && let Some(slot) = self.backlog.pop()
        {
            changed.extend(self.remove(slot));
            cost += 1;
            if let Some(run) = state.ready_run(slot)
                && let Some(class) = state.ready_class_of(run.target)
                && state.sends_requests(class)
            {
                let lane = Lane { class, part: Some(self.part_of(state, run.target)) };
                let position = (run.priority, run.sequence);
                self.parts.entry(lane).or_default().insert(position, slot);
                self.places.insert(slot, (lane, position));
                changed.insert(lane);
                cost += state.request_of(run.target).map_or(0, |payload| payload.len() >> 12);
            }
        }
        changed
    }

    fn remove(&mut self, slot: Slot) -> Option<Lane> {
        let (lane, position) = self.places.remove(&slot)?;
        let runs = self.parts.get_mut(&lane)?;
        runs.remove(&position);
        if runs.is_empty() {
            self.parts.remove(&lane);
        }
        Some(lane)
    }

    fn forget_unused(&mut self, sessions: &Sessions) {
        let lists = sessions.iter().filter_map(|(_, session)| session.hello.urls.as_deref());
        let used: BTreeSet<&str> = lists.flat_map(AllowedUrls::prefixes).chain([""]).collect();
        for (_, id) in self.ids.extract_if(.., |prefix, _| !used.contains(&**prefix)) {
            self.prefixes.remove(&id);
            self.outdated.insert(id);
        }
        self.used = self.ids.len();
    }

    fn longest_prefix(&self, mut text: &str) -> PartId {
        while let Some((prefix, id)) =
            self.ids.range::<str, _>((Unbounded, Included(text))).next_back()
        {
            if text.starts_with(&**prefix) {
                return *id;
            }
            // A longer prefix of `text` would sort after this entry.
            let common = prefix.chars().zip(text.chars()).take_while(|(a, b)| a == b);
            text = &text[..common.map(|(it, _)| it.len_utf8()).sum::<usize>()];
        }
        UNREADABLE
    }

    fn part_of(&self, state: &State, run: RecordRef) -> PartId {
        self.destination_of(state, run).map_or(UNREADABLE, |it| self.longest_prefix(&it))
    }

    /// The destination of an `http` run, if it can matter for the choice of its worker.
    pub(super) fn destination_of(&self, state: &State, run: RecordRef) -> Option<String> {
        self.read.filter(|_| self.is_active())?(state.request_of(run)?)
    }

    /// Whether a run of the lane's class belongs to the lane.
    pub(super) fn contains(&self, state: &State, lane: Lane, run: RecordRef) -> bool {
        lane.part.is_none_or(|part| part == self.part_of(state, run))
    }

    /// The requirements of a lane whose class has `needs`, or `None` if they are the same.
    pub(super) fn needs_of(
        &self,
        lane: Lane,
        needs: &WorkerRequirements,
    ) -> Option<WorkerRequirements> {
        Some(needs.with_destination(self.prefixes.get(&lane.part?)?))
    }

    /// The lanes of a class that is split, each with its number of runs.
    pub(super) fn parts_of(&self, class: ClassId) -> impl Iterator<Item = (Lane, usize)> + '_ {
        let from = self.parts.range(Lane::whole(class)..);
        from.take_while(move |(lane, _)| lane.class == class)
            .map(|(lane, runs)| (*lane, runs.len()))
    }

    /// A cursor at the start of a lane. A class that is split has no runs as a whole.
    pub(super) fn cursor(&self, state: &State, lane: Lane) -> Option<LaneCursor<'_>> {
        if lane.part.is_none() {
            let is_split = self.is_active() && state.sends_requests(lane.class);
            let heads = state.ready_cursor(lane.class);
            return (!is_split).then_some(LaneCursor { heads, runs: None });
        }
        let runs = self.parts.get(&lane)?;
        let heads = ReadyCursor::starting_at(|priority| first_from(runs, (priority, 0)));
        Some(LaneCursor { heads, runs: Some(runs) })
    }
}

impl LaneCursor<'_> {
    /// Passes `run`, which must be the first of its priority.
    pub(super) fn advance(&mut self, state: &State, run: &ReadyRun) {
        match self.runs {
            None => state.advance_cursor(&mut self.heads, run),
            Some(runs) => {
                let next = first_from(runs, (run.priority, run.sequence + 1));
                self.heads.move_to(run.priority, next);
            }
        }
    }
}

/// The first run at or after a position that has the same priority.
fn first_from(runs: &Runs, from: Position) -> Option<Slot> {
    runs.range(from..=(from.0, u64::MAX)).next().map(|(_, slot)| *slot)
}
