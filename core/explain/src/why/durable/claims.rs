//! The statements about the waits of a durable run, and their wording.

use alloc::boxed::Box;
use core::fmt::{self, Display, Formatter};

use dtask_core::spec::durable::event_of;
use dtask_core::state::view::WaitCode;

use crate::why::{Subtask, SubtaskKind, words};

/// What a durable run waited for, by the names of its journal's entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalClaim {
    Sleep(Box<str>),
    Event {
        entry: Box<str>,
        timed_out: bool,
    },
    /// The start of the attempt's error, which can be empty.
    Diverged(Box<str>),
    /// `entry` is that of `child` itself, or of the map or loop that it belongs to.
    Children {
        entry: Box<str>,
        child: Subtask,
    },
    Race {
        entry: Box<str>,
        end: Option<RaceEnd>,
    },
    /// The run was ending, and waited for its children, such as this one.
    Ending(Subtask),
    Compensation {
        name: Box<str>,
        has_failed: bool,
    },
}

/// What decided a race.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaceEnd {
    TimedOut,
    Event(Box<str>),
    Child(Subtask),
}

impl Display for JournalClaim {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sleep(entry) => write!(f, "it slept in {entry}"),
            Self::Event { entry, timed_out } => {
                let event = event_of(entry);
                write!(f, "it waited for the event {event}")?;
                if *event != **entry {
                    write!(f, " in {entry}")?;
                }
                f.write_str(if *timed_out { ", and timed out" } else { "" })
            }
            Self::Diverged(error) => {
                let colon = if error.is_empty() { "" } else { ": " };
                write!(f, "it waited for {}{colon}{error}", words::cause(WaitCode::Diverged))
            }
            Self::Children { entry, child }
                if child.kind == SubtaskKind::Child && child.name == *entry =>
            {
                write!(f, "it waited for the {child}")
            }
            Self::Children { entry, child } => {
                write!(f, "it waited for the children of {entry}, such as the {child}")
            }
            Self::Race { entry, end } => {
                write!(f, "it waited for the race {entry}")?;
                end.iter().try_for_each(|end| match end {
                    RaceEnd::TimedOut => f.write_str(", which timed out"),
                    RaceEnd::Event(event) => write!(f, ", which the event {event} won"),
                    RaceEnd::Child(child) => write!(f, ", which the {child} won"),
                })
            }
            Self::Ending(child) => {
                write!(f, "it was ending, and waited for its children, such as the {child}")
            }
            Self::Compensation { name, has_failed } => {
                let result = if *has_failed { ", which did not succeed" } else { "" };
                write!(f, "it waited for the compensation {name}{result}")
            }
        }
    }
}
