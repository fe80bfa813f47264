//! Access tokens and roles. The grants are replicated, and every node authorizes requests against
//! them (P12.1).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::time::Timestamp;
use crate::{limits, namespace};

/// All token grants, keyed by the token's name.
pub type Passes = BTreeMap<Box<str>, Pass>;

/// What a caller may do. The position of a variant is stored, so add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Runs tasks, and cannot call the client API.
    Worker,
    /// Can read tasks and the cluster's status.
    Read,
    /// Can also submit, edit and stop tasks.
    Submit,
    /// Can also pause and limit queues, and dismiss workers.
    Operate,
    /// Can also manage access tokens.
    Admin,
    /// Reads `/metrics` and nothing else. Requires feature level 2.
    Metrics,
}

impl Role {
    pub const ALL: [Self; 6] =
        [Self::Worker, Self::Read, Self::Submit, Self::Operate, Self::Admin, Self::Metrics];

    /// The role's name in the CLI and API.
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

    /// Whether this role may do something that needs the role `required`.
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

/// The authenticated sender of a request to a secured cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asker {
    /// The name of the sender's access token.
    pub name: Box<str>,
    /// The SHA-256 hash of the access token, or `None` if the sender presented the cluster key.
    pub hash: Option<[u8; 32]>,
}

/// Task types whose payload is a shell command or an HTTP request. Submitting one runs arbitrary
/// code or sends a request with a worker's signature, so a grant must list them explicitly.
const COMMANDS: [&str; 2] = ["exec", "http"];

/// The wildcard for all task types, including the privileged ones.
const ALL: &str = "*";

/// The hash and permissions of an access token. The token itself is never stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pass {
    /// The SHA-256 hash of the token.
    pub hash: [u8; 32],
    pub role: Role,
    /// The task types in the token's scope. Empty means all.
    pub kinds: Vec<Box<str>>,
    /// The queues in the token's scope, all in one namespace. `shop/*` matches a whole namespace,
    /// and an empty list means all queues.
    pub queues: Vec<Box<str>>,
    /// True if the token operates inside the namespace of its queues. False for tokens that predate
    /// namespaces, whose queue names could already contain slashes.
    pub inside: bool,
    pub made_at: Timestamp,
    pub until: Option<Timestamp>,
}

impl Pass {
    /// Whether the scope's lists and names are within their length limits.
    pub fn is_bounded(&self) -> bool {
        let words = self.kinds.iter().chain(&self.queues);
        self.kinds.len() + self.queues.len() <= limits::PASS_WORDS_MAX
            && words.into_iter().all(|word| word.len() <= 4 * limits::NAME_CHARS_MAX)
    }

    /// The task types that the token is restricted to. Empty if it is unrestricted.
    pub fn only_kinds(&self) -> &[Box<str>] {
        if self.names(ALL) { &[] } else { &self.kinds }
    }

    /// Whether the token is restricted to certain task types or queues.
    pub fn is_confined(&self) -> bool {
        !self.only_kinds().is_empty() || !self.queues.is_empty()
    }

    pub fn covers_queue(&self, queue: &str) -> bool {
        namespace::covers(&self.queues, queue)
    }

    /// The namespace that the token is restricted to, if any. An empty string is the default
    /// namespace.
    pub fn namespace(&self) -> Option<&str> {
        self.queues.first().map(|queue| if self.inside { namespace::of(queue) } else { "" })
    }

    /// Whether the token may use this task id or request id.
    pub fn covers_id(&self, id: &str) -> bool {
        self.namespace().is_none_or(|own| own == namespace::of(id))
    }

    /// Whether the token may read and stop tasks of this queue and type.
    pub fn sees(&self, queue: &str, kind: &str) -> bool {
        self.covers_queue(queue) && (self.only_kinds().is_empty() || self.names(kind))
    }

    /// Whether the token may start tasks of this type. Unless it is an admin token, it must list a
    /// privileged type explicitly.
    pub fn starts(&self, kind: &str) -> bool {
        let free = !COMMANDS.contains(&kind) || self.role == Role::Admin;
        self.names(kind) || self.names(ALL) || self.kinds.is_empty() && free
    }

    fn names(&self, kind: &str) -> bool {
        self.kinds.iter().any(|own| **own == *kind)
    }

    /// Whether the token has not expired yet.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileged_types_must_be_listed_explicitly() {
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
    fn role_permits_lower_roles_except_worker() {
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
