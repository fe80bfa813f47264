//! The texts, times and settings from which histories and queries are drawn.
//!
//! The texts are prefixes of each other, differ only in case, or mean something in SQL, `LIKE` or
//! JSON. Some of the ids are not valid in the API, because history must not depend on that check.

use dtask_core::rng::Rng;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::{Conditions, Profile, TaskMetadata};
use dtask_core::time::Timestamp;

use crate::rows::{at, profile};

pub(super) const HOUR_MS: u64 = 3_600_000;
/// Every time in a history is before this hour.
pub(super) const END_HOUR: u64 = 25;

pub(super) const IDS: [&str; 24] = [
    "a", "a_", "a_b", "axb", "a%", "a!", "a.1", "a-1", "a:1", "A", "ab", "ann", "anna", "Ann",
    "it's", "\"q\"", "back\\", "größe", "grö", "日本", "shop/a", "shop/ann", "cluster", "z",
];
/// Display names. A client can also choose one that looks like that of a step or a notification.
pub(super) const NAMES: [&str; 10] =
    ["ann", "ann~failure", "a~1~x", "100%", "100 %", "a_b", "a!%", "it's", "größe", "日本語"];
pub(super) const TYPES: [&str; 4] = ["exec", "Exec", "ex_c", "it's"];
pub(super) const QUEUES: [&str; 7] =
    ["mail", "shop", "shop/mail", "shop/m_il", "shop0", "shop.x", "sh_p/mail"];
pub(super) const NAMESPACES: [&str; 2] = ["shop/*", "sh_p/*"];
pub(super) const OWNERS: [&str; 4] = ["", "bill", "billing", "b%'é"];
pub(super) const WORKERS: [&str; 4] = ["w1", "w10", "w_", "wörker's"];
/// The names of tags, in the order in which a task has them.
pub(super) const TAG_NAMES: [&str; 3] = ["a \"b\"", "retain", "team.é"];
pub(super) const TAG_VALUES: [&str; 4] = ["1", "mail", "ma%", "x=\\'"];

/// Random choices for the model.
pub(super) trait Draw {
    fn one_in(&mut self, count: u64) -> bool;
    fn pick<'a, T>(&mut self, values: &'a [T]) -> &'a T;

    fn text(&mut self, texts: &[&str]) -> Box<str> {
        (*self.pick(texts)).into()
    }

    /// Returns `time`, or the microsecond before or after it.
    fn around(&mut self, time: Timestamp) -> Timestamp {
        time.plus_micros(*self.pick(&[-1, 0, 0, 1]))
    }
}

impl Draw for Rng {
    fn one_in(&mut self, count: u64) -> bool {
        self.chance(1, count)
    }

    fn pick<'a, T>(&mut self, values: &'a [T]) -> &'a T {
        &values[self.below(values.len() as u64) as usize]
    }
}

pub(super) fn hour(number: u64) -> Timestamp {
    at(number as i64 * 3_600)
}

/// The time of the event after one at `now`. Retentions are whole hours, so many events are exactly
/// on a full hour, or a microsecond away from it.
pub(super) fn next_time(rng: &mut Rng, now: Timestamp) -> Timestamp {
    let next_hour = hour(now.since(hour(0)).as_secs() / 3_600 + 1);
    match rng.below(10) {
        0 => now.plus_micros(1),
        _ if next_hour >= hour(END_HOUR) => now,
        1..=3 => now.plus_micros(rng.below(300_000_000) as i64),
        4 => next_hour.plus_micros(-1),
        5 | 6 => next_hour,
        _ => now,
    }
}

/// A task's own `retain`.
pub(super) fn own_retain_ms(rng: &mut Rng) -> Option<u64> {
    let choices = [KEEP_FOREVER, HOUR_MS, 14 * HOUR_MS, 18 * HOUR_MS, 22 * HOUR_MS];
    rng.one_in(3).then(|| *rng.pick(&choices))
}

pub(super) fn task_profile(rng: &mut Rng, retain_ms: Option<u64>) -> Profile {
    let tag = |name: &str| rng.one_in(3).then(|| (Box::from(name), rng.text(&TAG_VALUES)));
    let tags = TAG_NAMES.into_iter().filter_map(tag).collect();
    Profile {
        about: TaskMetadata { owner: rng.text(&OWNERS), tags },
        conditions: Conditions { retain_ms, ..Conditions::default() }.boxed(),
        ..profile(&rng.text(&TYPES), &rng.text(&QUEUES))
    }
}

/// Whether a filter by a queue, or by `NAMESPACE/*`, selects `queue`.
pub(super) fn selects_queue(filter: &str, queue: &str) -> bool {
    match filter.strip_suffix("/*") {
        Some(namespace) => queue.split_once('/').is_some_and(|(own, _)| own == namespace),
        None => filter == queue,
    }
}

/// A filter by queue, which usually selects `queue`.
pub(super) fn queue_filter(rng: &mut Rng, queue: &str) -> Box<str> {
    match queue.split_once('/') {
        Some((namespace, _)) if rng.one_in(2) => format!("{namespace}/*").into(),
        _ if rng.one_in(10) => rng.text(&NAMESPACES),
        _ => queue.into(),
    }
}
