//! The statements about a wait in a line, and their wording.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Display, Formatter};

use dtask_core::spec::Rate;
use dtask_core::state::SlotHolder;

/// A part of the reason that the leader recorded for a line. `None` is a value that is not known,
/// or that the caller must not see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineClaim {
    /// No slot was free, and the row has no details.
    WorkersBusy,
    SlotsTaken {
        used: u32,
        limit: u32,
        holders: Vec<SlotHolder>,
    },
    NoRoom {
        holders: Vec<SlotHolder>,
    },
    QueueLimit {
        queue: Box<str>,
        limit: Option<u32>,
        holders: Vec<SlotHolder>,
    },
    QueueRate {
        queue: Box<str>,
        rate: Option<Rate>,
    },
    NoWorker {
        queue: Box<str>,
        kind: Box<str>,
    },
    /// `slots` is the number that the run needs.
    NoWorkerWith {
        queue: Box<str>,
        kind: Box<str>,
        labels: Vec<Box<str>>,
        slots: u32,
        durable: bool,
    },
    KeyFull {
        key: Box<str>,
        holders: Vec<SlotHolder>,
    },
    /// One of the key's limits applied.
    Key(Box<str>),
    KeyOrder {
        key: Box<str>,
        first: Box<str>,
    },
    KeyRate {
        key: Box<str>,
        rate: Rate,
    },
    NeedsSlots(u32),
    ReservedFor(Option<Box<str>>),
    SilentWorker(Box<str>),
    /// Runs with this priority went first.
    Priority(u8),
}

impl LineClaim {
    /// The tasks that held what the run waited for.
    pub fn holders(&self) -> &[SlotHolder] {
        match self {
            Self::SlotsTaken { holders, .. }
            | Self::NoRoom { holders }
            | Self::QueueLimit { holders, .. }
            | Self::KeyFull { holders, .. } => holders,
            _ => &[],
        }
    }
}

impl Display for LineClaim {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::WorkersBusy => {
                f.write_str("every matching worker was busy, reserved or not responding")
            }
            Self::SlotsTaken { used, limit, .. } => write!(f, "{used} of {limit} slots taken"),
            Self::NoRoom { .. } => f.write_str("no matching worker had room for it"),
            Self::QueueLimit { queue, limit, .. } => {
                write!(f, "queue {queue} was at its concurrency limit{}", of(*limit))
            }
            Self::QueueRate { queue, rate } => {
                write!(f, "queue {queue} was at its rate limit{}", of(*rate))
            }
            Self::NoWorker { queue, kind } => {
                write!(f, "no worker was accepting type {kind} in queue {queue}")
            }
            Self::NoWorkerWith { queue, kind, labels, slots, durable } => {
                let slots = (*slots > 1).then(|| format!("{slots} slots").into());
                let durable = durable.then(|| "support for durable tasks".into());
                let all = Vec::from_iter(labels.iter().cloned().chain(slots).chain(durable));
                let all = if all.is_empty() { "a slot".into() } else { all.join(" and ") };
                write!(f, "no available worker for type {kind} in queue {queue} had {all}")
            }
            Self::KeyFull { key, .. } => write!(f, "concurrency key {key} was at its limit"),
            Self::Key(key) => {
                write!(f, "it waited for its turn among tasks with concurrency key {key}")
            }
            Self::KeyOrder { key, first } => write!(
                f,
                "runs of concurrency key {key} start in order, and task {first} was ahead of it"
            ),
            Self::KeyRate { key, rate } => {
                write!(f, "concurrency key {key} was at its rate limit of {rate}")
            }
            Self::NeedsSlots(slots) => write!(f, "it needed {slots} slots on one worker"),
            Self::ReservedFor(Some(task)) => write!(f, "free slots were reserved for task {task}"),
            Self::ReservedFor(None) => f.write_str("free slots were reserved for a larger run"),
            Self::SilentWorker(name) => write!(f, "worker {name} was not responding"),
            Self::Priority(priority) => write!(f, "runs with priority {priority} were ahead of it"),
        }?;
        self.holders().iter().enumerate().try_for_each(|(index, SlotHolder { task, slots })| {
            write!(f, "{} {task} {slots}", if index == 0 { ":" } else { "," })
        })
    }
}

fn of(limit: Option<impl Display>) -> String {
    limit.map(|it| format!(" of {it}")).unwrap_or_default()
}
