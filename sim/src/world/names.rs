//! The task types, queues, concurrency keys and labels that a seed uses.
//!
//! The names resemble each other on purpose: one is a prefix of another, or they differ only in
//! case, in their namespace or at a separator. Code that compares them loosely confuses them.

use dtask_core::namespace;
use dtask_core::rng::Rng;

/// The type of the liveness phase's own tasks, which only a spare worker runs.
pub const FRESH_KIND: &str = "fresh";
/// Every type that any seed gives to a worker. An access token must name `exec` to start it.
pub const KINDS: [&str; 6] = ["mail", "mail.eu", "Mail", "exec", "exec2", FRESH_KIND];
/// Labels that tasks require or prefer, in ascending order.
pub const LABELS: [&str; 4] = ["place=1", "worker=w1", "zone=eu", "zone2=eu"];

const KIND_SETS: [[usize; 3]; 3] = [[0, 1, 3], [0, 1, 2], [0, 3, 4]];
const QUEUE_SETS: [[&str; 3]; 5] = [
    ["default", "team/default", "team2/default"],
    ["team", "team/mail", "team/mail2"],
    ["default", "team/default", "team/Default"],
    ["mail", "mail2", "team/mail"],
    ["team/mail", "team-2/mail", "team-2"],
];
/// Queue `mail` with key `2k` concatenates to the same text as queue `mail2` with key `k`.
const KEY_SETS: [[&str; 2]; 3] = [["k", "k2"], ["k", "K"], ["k", "2k"]];

/// The names that one seed uses.
#[derive(Clone, Copy, Debug)]
pub struct NameSet {
    pub kinds: [&'static str; 3],
    pub queues: [&'static str; 3],
    pub keys: [&'static str; 2],
}

impl NameSet {
    pub fn draw(rng: &mut Rng) -> Self {
        Self {
            kinds: pick(rng, &KIND_SETS).map(|index| KINDS[index]),
            queues: pick(rng, &QUEUE_SETS),
            keys: pick(rng, &KEY_SETS),
        }
    }

    /// Every combination of a queue and a type.
    pub fn classes(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        let kinds = self.kinds;
        self.queues.into_iter().flat_map(move |queue| kinds.map(|kind| (queue, kind)))
    }

    /// Draws a queue that a task of the namespace `home` may use. A task without a namespace may
    /// use any queue (P12.10).
    pub fn queue_for(&self, rng: &mut Rng, home: &str) -> &'static str {
        let is_allowed = |queue: &&str| home.is_empty() || namespace::of(queue) == home;
        pick(rng, &self.queues.into_iter().filter(is_allowed).collect::<Vec<_>>())
    }

    /// Draws a queue, or the wildcard for all queues of its namespace.
    pub fn queue_pattern(&self, rng: &mut Rng) -> Box<str> {
        let queue = pick(rng, &self.queues);
        match namespace::of(queue) {
            home if !home.is_empty() && rng.chance(1, 2) => format!("{home}/*").into(),
            _ => queue.into(),
        }
    }
}

/// The name of the worker at `index`.
pub fn worker_name(index: usize) -> Box<str> {
    match index {
        1 => "w10".into(),
        2 => "W1".into(),
        _ => format!("w{}", index + 1).into(),
    }
}

/// The labels of the worker at `index`. Some nearly match one of [`LABELS`].
pub fn worker_labels(index: usize) -> Vec<Box<str>> {
    let place = ["place=1", "place=10", "place=1", "Place=1"][index % 4];
    let zones: &[&str] = match index % 3 {
        0 => &["zone=eu", "zone2=eu"],
        1 => &["zone=eu"],
        _ => &["zone=eu-2", "zone2=eu"],
    };
    [place].iter().chain(zones).map(|&label| label.into()).collect()
}

/// Draws one of `items`, which must not be empty.
pub fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize].clone()
}

/// Keeps each of `words` with a probability of `parts` in `whole`.
pub fn subset(rng: &mut Rng, words: &[&str], (parts, whole): (u64, u64)) -> Vec<Box<str>> {
    words.iter().filter(|_| rng.chance(parts, whole)).map(|&word| word.into()).collect()
}
