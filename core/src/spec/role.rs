//! The role of a task, which its id shows.
//!
//! A client cannot submit an id with a `~`. The cluster names each task that it creates after the
//! submitted task from which it descends, the *root*, so suffixes never nest.

use crate::id::Token;

/// Why a task exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    /// A client submitted it.
    Submitted,
    /// `ROOT~TOKEN~NAME`: a step of a workflow or a broadcast.
    Step(Step<'a>),
    /// `ROOT~child.NUMBER`: a durable function started it, at any depth.
    Child,
    /// `ROOT~undo.NUMBER`: it undoes work of a durable run that has not succeeded.
    Compensation,
    /// `ROOT~on_finish.NUMBER` or `ROOT~on_failure.NUMBER`.
    Hook,
    /// `ROOT~EVENT.NUMBER`, or `cluster~EVENT.NUMBER` if it goes to a default URL.
    Notification,
}

/// The parts of a step's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The workflow's id.
    pub workflow: &'a str,
    token: &'a str,
    pub name: &'a str,
}

impl Step<'_> {
    /// The fencing token of the workflow run's attempt.
    pub fn run(self) -> Option<Token> {
        self.token.parse().ok().map(Token)
    }
}

impl<'a> Role<'a> {
    pub fn of(id: &'a str) -> Self {
        let Some((workflow, suffix)) = id.split_once('~') else { return Self::Submitted };
        // This comes first, because a step's name can look like any other suffix.
        if let Some((token, name)) = suffix.split_once('~') {
            return Self::Step(Step { workflow, token, name });
        }
        match suffix.split_once('.') {
            Some(("child", _)) => Self::Child,
            Some(("undo", _)) => Self::Compensation,
            Some(("on_finish" | "on_failure", _)) => Self::Hook,
            Some(_) | None => Self::Notification,
        }
    }

    pub const fn step(self) -> Option<Step<'a>> {
        match self {
            Self::Step(step) => Some(step),
            Self::Submitted
            | Self::Child
            | Self::Compensation
            | Self::Hook
            | Self::Notification => None,
        }
    }

    /// Whether a durable function defined the task: a child or a compensation.
    pub const fn is_created_by_function(self) -> bool {
        match self {
            Self::Child | Self::Compensation => true,
            Self::Submitted | Self::Step(_) | Self::Hook | Self::Notification => false,
        }
    }

    /// Whether another run takes the task's result: a step or a child. It cannot be retried alone.
    pub const fn is_part_of_run(self) -> bool {
        match self {
            Self::Step(_) | Self::Child => true,
            Self::Submitted | Self::Compensation | Self::Hook | Self::Notification => false,
        }
    }

    /// Whether the task runs the user's code once another run has its outcome: a hook or a
    /// compensation. No other task handles or reports its failure.
    pub const fn is_follow_up(self) -> bool {
        match self {
            Self::Hook | Self::Compensation => true,
            Self::Submitted | Self::Step(_) | Self::Child | Self::Notification => false,
        }
    }
}

/// The id of the task that a client submitted, and from which the task `id` descends. The default
/// name of a task that the cluster creates has the same root.
pub fn root_of(id: &str) -> &str {
    id.split_once('~').map_or(id, |(root, _)| root)
}
