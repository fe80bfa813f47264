//! The statements that make up a span's message. The wording follows from their fields alone, so
//! code reads the fields and never the message.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt::{self, Display, Formatter};
use core::time::Duration;

use dtask_core::id::{NodeId, RunNumber};
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::EntryKind;
use dtask_core::state::view::WaitCode;

use super::{JournalClaim, LineClaim, SPANS_MAX, words};

/// One clause of a span's message. Names are as the caller may see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The cause without any details.
    Waited(WaitCode),
    /// The rows do not rule out these causes, which are the only ones unless `is_additional`.
    Possible {
        codes: Vec<WaitCode>,
        is_additional: bool,
    },
    Unknown(Doubt),
    Caveat(Caveat),
    /// `worker` is empty for an attempt that the scheduler runs itself.
    Attempt {
        number: u16,
        worker: Box<str>,
        end: AttemptEnd,
    },
    /// The handler ran for much less time than its attempt was open.
    HandlerTook(Duration),
    Retry {
        after_attempt: u16,
    },
    PreviousRun(RunNumber),
    Upstreams(Vec<Box<str>>),
    /// `time` is when the leader began to work, in the answer's time zone.
    Leader {
        node: NodeId,
        time: Box<str>,
        is_stall: bool,
    },
    /// `note` is stored text, and can be empty.
    Pause {
        of: Paused,
        by: Option<Box<str>>,
        note: Box<str>,
    },
    Line(LineClaim),
    Journal(JournalClaim),
}

/// What history cannot rule out for a part of a span whose cause is otherwise known.
///
/// Only the message has it, because programs read the other fields of these spans in release 0.3.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caveat {
    /// A leader that recorded no backlogs can have been behind with the run's due time.
    LateLeader,
    /// An idle leader failed at an unknown time. A sample names only some holders, and not their
    /// runs, so another one can have ended meanwhile.
    AbsentLeader,
    /// The result of the attempt before a backoff can have been late, and so can the leader.
    LateResult,
    /// A handler's request or a late result can have extended a backoff into an outage.
    LongerBackoff,
}

/// Why the cause of a span is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    TooManyRows,
    TooManyAttempts,
    TooManySpans,
    /// A gap in history may hide rows.
    Gap,
    /// History has the rows of this time, but may lack the start of a pause that still lasted.
    EarlierChanges,
    /// A pause began at feature level 1, so it may have ended without a row.
    PauseEnd,
    AttemptsMissing,
    /// The leader recorded reasons then, but there is none for this wait, or it has expired.
    NoReason,
    /// The cluster's feature level recorded no reasons.
    NotRecorded,
    DelayedResult,
    /// The attempt had ended, but its result was not committed yet.
    LateResult,
    ReasonChanged,
    LeaderChanged,
    /// The leader was behind with timers and fire times.
    Overdue,
    /// The run's timer expired at an unknown time of an outage.
    DueTime,
    Ending,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptEnd {
    Open,
    Outcome(AttemptOutcome),
    Suspended,
    Diverged,
    /// A durable run's attempt was interrupted or suspended, and no row shows which.
    Continued,
}

/// What was paused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Paused {
    Cluster,
    Queue(Box<str>),
    Task,
}

/// A task that belongs to a run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subtask {
    pub kind: SubtaskKind,
    /// Its name in the workflow or in the journal.
    pub name: Box<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubtaskKind {
    Child,
    Compensation,
    Step,
}

impl Subtask {
    /// The task that a journal entry has started.
    pub(super) fn of_entry(kind: Option<EntryKind>, name: &str) -> Self {
        let is_undo = kind == Some(EntryKind::Compensation);
        let kind = if is_undo { SubtaskKind::Compensation } else { SubtaskKind::Child };
        Self { kind, name: name.into() }
    }
}

impl Display for Subtask {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            SubtaskKind::Child => "child",
            SubtaskKind::Compensation => "compensation",
            SubtaskKind::Step => "step",
        };
        write!(f, "{kind} {}", self.name)
    }
}

impl Display for Claim {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waited(code) => write!(f, "it waited for {}", words::cause(*code)),
            Self::Possible { codes, is_additional } => {
                let causes = Vec::from_iter(codes.iter().map(|code| words::cause(*code)));
                let also = if *is_additional { "also " } else { "" };
                write!(f, "it may {also}have waited for {}", causes.join(" or "))
            }
            Self::Unknown(doubt) => doubt.fmt(f),
            Self::Caveat(caveat) => {
                write!(f, "history does not show whether {}", caveat.text())
            }
            Self::Attempt { number, worker, end } => {
                let on = if worker.is_empty() { "" } else { " on " };
                write!(f, "attempt {number}{on}{worker}{}", end.suffix())
            }
            Self::HandlerTook(time) => {
                let time = words::duration(*time);
                write!(f, "the handler took only {time}, and its start or result was delayed")
            }
            Self::Retry { after_attempt } => {
                write!(f, "it waited to retry after attempt {after_attempt}")
            }
            Self::PreviousRun(run) => write!(f, "run {run} had not ended"),
            Self::Upstreams(tasks) => write!(f, "it waited for {}", tasks.join(", ")),
            Self::Leader { node, time, is_stall: true } => {
                write!(f, "the leader, node {node}, could not commit anything until {time}")
            }
            Self::Leader { node, time, is_stall: false } => {
                write!(f, "node {node} took over at {time}")
            }
            Self::Pause { of, by, note } => {
                match of {
                    Paused::Cluster => f.write_str("the cluster was paused")?,
                    Paused::Queue(queue) => write!(f, "queue {queue} was paused")?,
                    Paused::Task => f.write_str("the task was paused")?,
                }
                by.iter().try_for_each(|actor| write!(f, " by {actor}"))?;
                f.write_str(&words::note(note))
            }
            Self::Line(claim) => claim.fmt(f),
            Self::Journal(claim) => claim.fmt(f),
        }
    }
}

impl Display for Doubt {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooManyRows => "there are more rows about this time than one answer can read",
            Self::TooManyAttempts => "the run has more attempts than one answer can read",
            Self::TooManySpans => return write!(f, "an answer has at most {SPANS_MAX} spans"),
            Self::Gap => "history may lack rows of this time",
            Self::EarlierChanges => "history may lack earlier changes to the task",
            Self::PauseEnd => "history may lack the end of that pause",
            Self::AttemptsMissing => "history lacks the attempts of this time",
            Self::NoReason => "history has no reason for this wait",
            Self::NotRecorded => "history has no wait reasons for this time",
            Self::DelayedResult => "the attempt's result was delayed, or the run waited to retry",
            Self::LateResult => "the attempt's result had not reached a leader",
            Self::ReasonChanged => "the reason changed in this time",
            Self::LeaderChanged => "the leader changed or fell behind",
            Self::Overdue => "the leader was behind with runs that were due",
            Self::DueTime => "history does not show when the run became due",
            Self::Ending => "it waited for its children or its compensations",
        })
    }
}

impl Caveat {
    const fn text(self) -> &'static str {
        match self {
            Self::LateLeader => "a busy leader caused part of this wait",
            Self::AbsentLeader => "the cluster had a leader for all of this time",
            Self::LateResult => "a slow worker or a busy leader caused part of this wait",
            Self::LongerBackoff => "the handler or a slow worker extended the backoff",
        }
    }
}

impl AttemptEnd {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Open | Self::Outcome(AttemptOutcome::Succeeded) => "",
            Self::Outcome(AttemptOutcome::Failed) => " failed",
            Self::Outcome(AttemptOutcome::TimedOut) => " timed out",
            Self::Outcome(AttemptOutcome::Lost) => " was lost",
            Self::Outcome(AttemptOutcome::Cancelled) => " was cancelled",
            Self::Outcome(AttemptOutcome::Interrupted) => " was interrupted",
            Self::Suspended => " was suspended",
            Self::Diverged => " diverged from the journal",
            Self::Continued => " ended, and the run continued",
        }
    }
}
