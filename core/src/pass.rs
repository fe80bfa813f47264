//! Who may come in, and what he may do: the cluster agrees on passes, and the doors of all nodes judge
//! by them (P12.1).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::time::Timestamp;
use crate::{limits, namespace};

/// Passes by their names.
pub type Passes = BTreeMap<Box<str>, Pass>;

/// What a caller may do. The position of a variant is stored, so add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Runs tasks, and asks nothing.
    Worker,
    /// Looks at everything.
    Read,
    /// Submits, changes and stops tasks.
    Submit,
    /// Pauses and limits queues, lets workers leave.
    Operate,
    /// Makes passes.
    Admin,
    /// Reads `/metrics` and nothing else. Requires feature level 2.
    Metrics,
}

impl Role {
    /// All of them.
    pub const ALL: [Self; 6] =
        [Self::Worker, Self::Read, Self::Submit, Self::Operate, Self::Admin, Self::Metrics];

    /// As people write it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Read => "read",
            Self::Submit => "submit",
            Self::Operate => "operate",
            Self::Admin => "admin",
            Self::Metrics => "metrics",
        }
    }

    /// Whether it may do what takes `least`.
    pub fn includes(self, least: Self) -> bool {
        let rank = |role| match role {
            Self::Worker => None,
            Self::Metrics => Some(0),
            Self::Read => Some(1),
            Self::Submit => Some(2),
            Self::Operate => Some(3),
            Self::Admin => Some(4),
        };
        self == least || least != Self::Worker && rank(self) > rank(least)
    }
}

/// Who asks something of a closed cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asker {
    /// The name of his pass.
    pub name: Box<str>,
    /// SHA-256 of his token; `None`: he has the cluster's key.
    pub hash: Option<[u8; 32]>,
}

/// The types whose payload is a command or a request: whoever may submit them runs what he likes, or
/// speaks with a worker's signature, so a pass must name them.
const COMMANDS: [&str; 2] = ["exec", "http"];

/// In the place of a type: all of them, commands among them.
const ALL: &str = "*";

/// What is known of a token, which itself is known to its holder alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pass {
    /// SHA-256 of the token.
    pub hash: [u8; 32],
    /// What its holder may do.
    pub role: Role,
    /// The only types that it reaches; none means all.
    pub kinds: Vec<Box<str>>,
    /// The only queues that it reaches, which share a namespace: `shop/*` is all of one. None means all.
    pub queues: Vec<Box<str>>,
    /// Its holder is inside their namespace. Queues had slashes before there were any: those passes stay outside.
    pub inside: bool,
    /// When it was made.
    pub made_at: Timestamp,
    /// From when on it opens nothing.
    pub until: Option<Timestamp>,
}

impl Pass {
    /// Whether its lists and their words are as long as they may be at most.
    pub fn is_bounded(&self) -> bool {
        let words = self.kinds.iter().chain(&self.queues);
        self.kinds.len() + self.queues.len() <= limits::PASS_WORDS_MAX
            && words.into_iter().all(|word| word.len() <= 4 * limits::NAME_CHARS_MAX)
    }

    /// The types that it is confined to; none if it is not.
    pub fn only_kinds(&self) -> &[Box<str>] {
        if self.names(ALL) { &[] } else { &self.kinds }
    }

    /// Whether it reaches some tasks and not others.
    pub fn is_confined(&self) -> bool {
        !self.only_kinds().is_empty() || !self.queues.is_empty()
    }

    /// Whether it reaches tasks of this queue.
    pub fn covers_queue(&self, queue: &str) -> bool {
        namespace::covers(&self.queues, queue)
    }

    /// The only namespace that it reaches, that of its queues; it may be the one without a name.
    pub fn namespace(&self) -> Option<&str> {
        self.queues.first().map(|queue| if self.inside { namespace::of(queue) } else { "" })
    }

    /// Whether its holder may use this id, of a task or of a request.
    pub fn covers_id(&self, id: &str) -> bool {
        self.namespace().is_none_or(|own| own == namespace::of(id))
    }

    /// Whether its holder may look at tasks of this queue and type, and stop them.
    pub fn sees(&self, queue: &str, kind: &str) -> bool {
        self.covers_queue(queue) && (self.only_kinds().is_empty() || self.names(kind))
    }

    /// Whether tasks of this type may start by it. Commands must be named, but for an administrator.
    pub fn starts(&self, kind: &str) -> bool {
        let free = !COMMANDS.contains(&kind) || self.role == Role::Admin;
        self.names(kind) || self.names(ALL) || self.kinds.is_empty() && free
    }

    fn names(&self, kind: &str) -> bool {
        self.kinds.iter().any(|own| **own == *kind)
    }

    /// Whether it still opens something.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_reaches_what_it_names_and_commands_only_so() {
        let pass = |role, kinds: &[&str]| Pass {
            hash: [0; 32],
            role,
            kinds: kinds.iter().map(|&kind| kind.into()).collect(),
            queues: Vec::new(),
            inside: false,
            made_at: Timestamp::default(),
            until: None,
        };
        for role in [Role::Submit, Role::Operate, Role::Worker] {
            assert!(pass(role, &[]).starts("resize") && !pass(role, &[]).starts("exec"));
            assert!(
                pass(role, &["exec"]).starts("exec") && !pass(role, &["exec"]).starts("resize")
            );
            assert!(pass(role, &["http"]).starts("http") && !pass(role, &[]).starts("http"));
            assert!(pass(role, &["*"]).starts("exec") && !pass(role, &["*"]).is_confined());
        }
        assert!(pass(Role::Admin, &[]).starts("exec"));
        assert!(pass(Role::Submit, &[]).sees("mail", "exec"));
        assert!(!pass(Role::Read, &["resize"]).sees("mail", "exec"));
    }

    #[test]
    fn a_role_includes_those_before_it_and_a_workers_is_apart() {
        for role in Role::ALL {
            assert!(role.includes(role));
            assert_eq!(role.includes(Role::Worker), role == Role::Worker);
            assert_eq!(Role::Worker.includes(role), role == Role::Worker);
            assert_eq!(Role::Metrics.includes(role), role == Role::Metrics);
            assert_eq!(role.includes(Role::Metrics), role != Role::Worker);
        }
        assert!(Role::Admin.includes(Role::Read) && Role::Operate.includes(Role::Submit));
        assert!(!Role::Read.includes(Role::Submit) && !Role::Operate.includes(Role::Admin));
    }
}
