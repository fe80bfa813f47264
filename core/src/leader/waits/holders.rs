//! Finds the tasks that hold the slots, the queue limit or the concurrency key that a line waits
//! for. Only attempts that have been open since the previous round count, so a holder held its
//! slots for the whole time between two samples.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::state::view::WaitCode;
use crate::state::{LineDetail, LineReason, OpenAttempt, SlotHolder, State, key_line_name};
use crate::time::Timestamp;

/// The open attempts, oldest first, among which holders are counted.
const ATTEMPTS_MAX: usize = 10_000;
/// The attempts that one round visits for its lines. Further lines name no holders.
const VISITS_MAX: usize = 2 * ATTEMPTS_MAX;
/// The concurrency keys that a leader follows. Their entries fit into half of a round's limit.
const KEYS_MAX: usize = crate::limits::WAIT_ENTRIES_PER_SECOND_MAX / 2;

/// The searches for holders in one round.
pub(super) struct Holders<'a> {
    state: &'a State,
    /// The time of the previous round.
    pub(super) since: Timestamp,
    visits: usize,
}

/// The slots of each task, and the position of its oldest attempt.
#[derive(Default)]
struct Tally<'a>(BTreeMap<&'a str, (u32, usize)>);

impl<'a> Tally<'a> {
    fn add(&mut self, task: Option<&'a str>, slots: u32) {
        let position = self.0.len();
        if let Some(task) = task {
            let (total, _) = self.0.entry(task).or_insert((0, position));
            *total = total.saturating_add(slots);
        }
    }

    /// The largest holders. The oldest win a tie, so that newer ones do not displace them.
    fn largest(self) -> Vec<SlotHolder> {
        let mut all = Vec::from_iter(self.0);
        all.sort_unstable_by_key(|(_, (slots, position))| (Reverse(*slots), *position));
        let largest = all.into_iter().take(LineReason::HOLDERS_MAX);
        largest.map(|(task, (slots, _))| SlotHolder { task: task.into(), slots }).collect()
    }
}

impl<'a> Holders<'a> {
    pub(super) const fn new(state: &'a State, since: Timestamp) -> Self {
        Self { state, since, visits: 0 }
    }

    fn attempts(&self) -> impl Iterator<Item = OpenAttempt> + use<'a> {
        let since = self.since;
        self.state.open_attempts().take(ATTEMPTS_MAX).take_while(move |it| it.opened_at <= since)
    }

    /// The tasks that hold the most, if `held` gives the part of each attempt.
    pub(super) fn largest(
        &mut self,
        held: impl Fn(&OpenAttempt) -> Option<u32>,
    ) -> Vec<SlotHolder> {
        let mut tally = Tally::default();
        if self.visits < VISITS_MAX {
            for open in self.attempts() {
                self.visits += 1;
                held(&open).into_iter().for_each(|it| tally.add(self.state.id_of(open.target), it));
            }
        }
        tally.largest()
    }

    /// The samples of the concurrency keys that runs wait for, by the names of their lines.
    pub(super) fn of_keys(&self) -> BTreeMap<Box<str>, LineReason> {
        let keys = self.state.contended_keys(ATTEMPTS_MAX).take(KEYS_MAX);
        let mut keys: BTreeMap<_, _> = keys.map(|key| (key, Tally::default())).collect();
        for open in self.attempts().take(if keys.is_empty() { 0 } else { usize::MAX }) {
            if let Some(profile) = self.state.profile_of(open.target)
                && let Some(tally) = keys.get_mut(&(&*profile.queue, &*profile.key))
            {
                tally.add(self.state.id_of(open.target), 1);
            }
        }
        let reason = |tally: Tally<'_>| LineReason {
            holders: tally.largest(),
            detail: Some(LineDetail::default()),
            ..LineReason::new(WaitCode::KeyLimit)
        };
        let full =
            keys.into_iter().map(|((queue, key), it)| (key_line_name(queue, key), reason(it)));
        let paced = self.state.paced_keys(ATTEMPTS_MAX).map(|it| {
            let detail = LineDetail { reserved_for: it.first.map(Box::from), ..Default::default() };
            let reason = LineReason::new(WaitCode::KeyLimit);
            (
                key_line_name(it.queue, it.key),
                LineReason { rate: it.rate, detail: Some(detail), ..reason },
            )
        });
        full.chain(paced).take(KEYS_MAX).collect()
    }
}
