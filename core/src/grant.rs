//! Access tokens and roles. Every node authorizes requests against the replicated grants (P12.1).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::time::Timestamp;
use crate::{limits, namespace};

/// All token grants, keyed by the token's name.
pub type TokenGrants = BTreeMap<Box<str>, TokenGrant>;

/// A caller's level of access. The position of a variant is stored, so add new ones at the end.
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
    pub fn permits(self, required: Self) -> bool {
        let rank = |role| match role {
            Self::Worker => None,
            Self::Metrics => Some(0),
            Self::Read => Some(1),
            Self::Submit => Some(2),
            Self::Operate => Some(3),
            Self::Admin => Some(4),
        };
        self == required || required != Self::Worker && rank(self) > rank(required)
    }
}

/// The actor of a command without a caller, and of an automatic pause. Level 2.
pub const NO_ACTOR: &str = "-";

/// The sender of a request to a secured cluster, or of a part of a bulk action.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    /// The name of the sender's access token, or [`NO_ACTOR`] on an unauthenticated cluster.
    pub name: Box<str>,
    /// The SHA-256 hash of the access token, or `None` if the sender presented the cluster key.
    pub hash: Option<[u8; 32]>,
    /// The bulk action that the request is a part of.
    pub bulk: Option<BulkAction>,
}

/// A bulk action, which history records once for all the tasks that it changes (P12.8).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkAction {
    /// The same for all requests of the action.
    pub id: u64,
    /// Describes the selection, in at most [`limits::BULK_FILTER_BYTES_MAX`] bytes.
    pub filter: Box<str>,
}

/// Task types whose payload is a shell command or an HTTP request. Submitting one runs arbitrary
/// code or sends a request with a worker's signature, so a grant must list them explicitly.
const PRIVILEGED_KINDS: [&str; 2] = ["exec", "http"];

/// The wildcard for all task types, including the privileged ones.
const ALL: &str = "*";

/// The hash and permissions of an access token. The token itself is never stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenGrant {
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
    pub namespaced: bool,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// The secrets that rotations have replaced, newest first. Level 3.
    pub former: Vec<FormerSecret>,
    /// The worker's durable functions may create tasks within the token's scope. Level 3.
    pub children: bool,
    /// Set if a login created the grant. Level 3.
    pub session: Option<Box<Session>>,
}

/// The origin of a short-lived grant. Its name is the subject, `#` and a random suffix (P12.11).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub kind: SessionKind,
    /// The person, workload or access token that logged in, which the audit log names as the actor.
    pub subject: Box<str>,
    /// If the subject is an access token, the hash of the secret that it logged in with. The session
    /// ends when that secret does.
    pub parent: Option<[u8; 32]>,
}

/// How a session began. The position of a variant is stored, so add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// A login to the web UI. Its secret is valid only in the cookie.
    Browser,
    /// A person's `dtask login`.
    Cli,
    /// The exchange of a workload's JWT.
    Workload,
}

impl SessionKind {
    pub const ALL: [Self; 3] = [Self::Browser, Self::Cli, Self::Workload];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Browser => "browser",
            Self::Cli => "cli",
            Self::Workload => "workload",
        }
    }
}

/// An earlier secret of an access token, which has the token's name and permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerSecret {
    pub hash: [u8; 32],
    /// The secret is valid before this time, unless the token expires earlier.
    pub until: Timestamp,
}

impl TokenGrant {
    /// Whether the scope's lists and names are within their length limits.
    pub fn is_within_limits(&self) -> bool {
        let words = self.kinds.iter().chain(&self.queues);
        self.kinds.len() + self.queues.len() <= limits::GRANT_SCOPE_MAX
            && self.former.len() <= limits::FORMER_SECRETS_MAX
            && words.into_iter().all(|word| word.len() <= 4 * limits::NAME_CHARS_MAX)
    }

    /// The name under which logs show the holder of the grant `name`.
    pub fn actor<'a>(&self, name: &'a str) -> &'a str {
        self.session.as_ref().and_then(|it| name.get(..it.subject.len())).unwrap_or(name)
    }

    /// Whether the grant needs feature level 3.
    pub const fn needs_level_3(&self) -> bool {
        !self.former.is_empty() || self.children || self.session.is_some()
    }

    /// The task types that the token is restricted to. Empty if it is unrestricted.
    pub fn scoped_kinds(&self) -> &[Box<str>] {
        if self.lists_kind(ALL) { &[] } else { &self.kinds }
    }

    /// Whether the token is restricted to certain task types or queues.
    pub fn is_scoped(&self) -> bool {
        !self.scoped_kinds().is_empty() || !self.queues.is_empty()
    }

    pub fn covers_queue(&self, queue: &str) -> bool {
        namespace::matches_any(&self.queues, queue)
    }

    /// The namespace that the token is restricted to, if any. The default namespace is `""`.
    pub fn namespace(&self) -> Option<&str> {
        self.queues.first().map(|queue| if self.namespaced { namespace::of(queue) } else { "" })
    }

    /// Whether the token may use this task id or request id.
    pub fn covers_id(&self, id: &str) -> bool {
        self.namespace().is_none_or(|own| own == namespace::of(id))
    }

    /// Whether the token may read and stop tasks of this queue and type.
    pub fn can_access(&self, queue: &str, kind: &str) -> bool {
        self.covers_queue(queue) && (self.scoped_kinds().is_empty() || self.lists_kind(kind))
    }

    /// Whether the token may start tasks of this type. Unless it is an admin token, it must list a
    /// privileged type explicitly.
    pub fn can_start(&self, kind: &str) -> bool {
        let unprivileged = !PRIVILEGED_KINDS.contains(&kind) || self.role == Role::Admin;
        self.lists_kind(kind) || self.lists_kind(ALL) || self.kinds.is_empty() && unprivileged
    }

    fn lists_kind(&self, kind: &str) -> bool {
        self.kinds.iter().any(|own| **own == *kind)
    }

    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.expires_at.is_none_or(|until| now < until)
    }

    /// Tells the current secret from earlier ones in the audit log, without revealing it.
    pub fn fingerprint(&self) -> Box<str> {
        let [first, second, third, fourth, ..] = self.hash;
        alloc::format!("secret {:08x}", u32::from_be_bytes([first, second, third, fourth])).into()
    }

    /// Whether the secret with this hash is valid at `now`.
    pub fn accepts(&self, hash: [u8; 32], now: Timestamp) -> bool {
        self.is_valid(now)
            && (self.hash == hash || self.former.iter().any(|it| it.hash == hash && now < it.until))
    }

    /// The grant after a rotation at `now` to the secret `hash`. No earlier secret is valid from
    /// `until` on, or for longer than before.
    pub fn rotated(&self, hash: [u8; 32], now: Timestamp, until: Timestamp) -> Self {
        let until = self.expires_at.map_or(until, |end| end.min(until));
        let earlier =
            self.former.iter().map(|it| FormerSecret { until: it.until.min(until), ..*it });
        let replaced = FormerSecret { hash: self.hash, until };
        let former = [replaced].into_iter().chain(earlier.filter(|it| now < it.until)).collect();
        Self { hash, former, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileged_types_must_be_listed_explicitly() {
        let grant = |role, kinds: &[&str]| TokenGrant {
            hash: [0; 32],
            role,
            kinds: kinds.iter().map(|&kind| kind.into()).collect(),
            queues: Vec::new(),
            namespaced: false,
            created_at: Timestamp::default(),
            expires_at: None,
            former: Vec::new(),
            children: false,
            session: None,
        };
        for role in [Role::Submit, Role::Operate, Role::Worker] {
            assert!(grant(role, &[]).can_start("resize") && !grant(role, &[]).can_start("exec"));
            assert!(
                grant(role, &["exec"]).can_start("exec")
                    && !grant(role, &["exec"]).can_start("resize")
            );
            assert!(
                grant(role, &["http"]).can_start("http") && !grant(role, &[]).can_start("http")
            );
            assert!(grant(role, &["*"]).can_start("exec") && !grant(role, &["*"]).is_scoped());
        }
        assert!(grant(Role::Admin, &[]).can_start("exec"));
        assert!(grant(Role::Submit, &[]).can_access("mail", "exec"));
        assert!(!grant(Role::Read, &["resize"]).can_access("mail", "exec"));
    }

    #[test]
    fn role_permits_lower_roles_except_worker() {
        for role in Role::ALL {
            assert!(role.permits(role));
            assert_eq!(role.permits(Role::Worker), role == Role::Worker);
            assert_eq!(Role::Worker.permits(role), role == Role::Worker);
            assert_eq!(Role::Metrics.permits(role), role == Role::Metrics);
            assert_eq!(role.permits(Role::Metrics), role != Role::Worker);
        }
        assert!(Role::Admin.permits(Role::Read) && Role::Operate.permits(Role::Submit));
        assert!(!Role::Read.permits(Role::Submit) && !Role::Operate.permits(Role::Admin));
    }
}
