//! Decides when the samples of one line amount to a change that history should record.
//!
//! The time between two samples has the reason and the details that both have in common. A detail
//! that stops being true is always removed, but new ones are rationed, so that a line whose holders
//! change all the time does not fill history.

use core::time::Duration;

use crate::state::{ClassId, LineDetail, LineReason};
use crate::time::Timestamp;

/// How many times in a row details can be added, and how often after that.
const ADDITIONS_BURST: u32 = 15;
const ADDITIONS_PERIOD: Duration = Duration::from_secs(120);

/// The leader's knowledge of one line.
#[derive(Debug, Default)]
pub(super) struct WatchedLine {
    /// The line's class and its generation, because class ids are reused. `None` for a key's line.
    pub(super) class: Option<(ClassId, Option<u64>)>,
    /// The reason in the line's latest wait entry.
    recorded: Option<LineReason>,
    /// The latest sample.
    latest: (Timestamp, Option<LineReason>),
    /// The next wait entry, with the time from which it holds.
    change: Option<(Timestamp, Option<LineReason>)>,
    new_holders: Ration,
    new_details: Ration,
}

/// A token bucket, stored as the time at which it is full again.
#[derive(Debug, Default)]
struct Ration(Timestamp);

impl Ration {
    fn take(&mut self, at: Timestamp) -> bool {
        let is_allowed = self.0.since(at) < ADDITIONS_PERIOD * ADDITIONS_BURST;
        if is_allowed {
            self.0 = self.0.max(at) + ADDITIONS_PERIOD;
        }
        is_allowed
    }
}

impl WatchedLine {
    /// Adds a sample. Its holders must have held their slots since the previous one.
    pub(super) fn sample(&mut self, at: Timestamp, reason: Option<LineReason>) {
        let (since, previous) = core::mem::replace(&mut self.latest, (at, reason.clone()));
        let lasting = reason.and_then(|reason| {
            let previous = LineReason { holders: reason.holders.clone(), ..previous? };
            common(&reason, &previous)
        });
        let change = match self.change.take() {
            Some((since, due)) => (since, due.zip(lasting).and_then(|(a, b)| common(&a, &b))),
            None => (since, lasting.map(|lasting| self.rationed(at, lasting))),
        };
        self.change = Some(change).filter(|(_, reason)| *reason != self.recorded);
    }

    /// `reason` without the new details that the rations do not allow.
    fn rationed(&mut self, at: Timestamp, reason: LineReason) -> LineReason {
        let Some(mut kept) = self.recorded.as_ref().and_then(|it| common(it, &reason)) else {
            return reason;
        };
        if reason.detail.is_none() {
            return kept;
        }
        if kept.holders != reason.holders && self.new_holders.take(at) {
            kept.holders.clone_from(&reason.holders);
        }
        let full = LineReason { holders: kept.holders.clone(), ..reason };
        if full != kept && self.new_details.take(at) { full } else { kept }
    }

    /// The time of a change that is not recorded yet.
    pub(super) fn due(&self) -> Option<Timestamp> {
        self.change.as_ref().map(|(since, _)| *since)
    }

    /// The time from which the line's open reason in history is wrong.
    pub(super) fn outdated_since(&self) -> Option<Timestamp> {
        self.due().filter(|_| self.is_recorded())
    }

    /// Takes the change that is due, for a wait entry.
    pub(super) fn record(&mut self) -> Option<(Timestamp, Option<LineReason>)> {
        self.change.take().inspect(|(_, reason)| self.recorded.clone_from(reason))
    }

    pub(super) const fn is_recorded(&self) -> bool {
        self.recorded.is_some()
    }

    /// Whether the line has neither a recorded nor a sampled reason.
    pub(super) const fn is_empty(&self) -> bool {
        self.recorded.is_none() && self.latest.1.is_none()
    }
}

/// The part of `reason` that `other` confirms.
fn common(reason: &LineReason, other: &LineReason) -> Option<LineReason> {
    fn same<T: Clone + Default + PartialEq>(a: &T, b: &T) -> T {
        if a == b { a.clone() } else { T::default() }
    }
    if reason.code != other.code {
        return None;
    }
    let Some(detail) = &reason.detail else { return Some(reason.clone()) };
    let others = other.detail.clone().unwrap_or_default();
    let (used, limit) = same(&(reason.used, reason.limit), &(other.used, other.limit));
    let has_holders = reason.holders.iter().all(|it| other.holders.contains(it));
    Some(LineReason {
        code: reason.code,
        used,
        limit,
        rate: same(&reason.rate, &other.rate),
        holders: reason.holders.iter().filter(|_| has_holders).cloned().collect(),
        detail: Some(LineDetail {
            silent: detail.silent.iter().filter(|it| others.silent.contains(it)).cloned().collect(),
            reserved_for: same(&detail.reserved_for, &others.reserved_for),
            priority: same(&detail.priority, &others.priority),
        }),
    })
}
