//! As whom somebody came in. It goes with a call through the node, and with what the node asks the leader
//! in the caller's name.

use std::fmt::Write as _;
use std::sync::{Arc, LazyLock};

use dtask_core::pass::{Asker, Pass, Role};
use tonic::metadata::MetadataMap;

use super::{Tab, Visit};

/// Who asks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// The door stands open: nobody is asked.
    #[default]
    Anybody,
    /// Somebody who has the cluster's key.
    Key,
    /// Whoever has a certain token.
    Holder(Arc<Holder>),
}

/// Somebody who has a token, as the node that he asks knows him.
#[derive(Debug, PartialEq, Eq)]
pub struct Holder {
    /// The name and the hash of his token.
    pub(crate) asker: Arc<Asker>,
    /// What he may do.
    pub(crate) pass: Pass,
}

/// What somebody has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    /// The cluster's key.
    Key,
    /// The token of this hash.
    Token([u8; 32]),
}

tokio::task_local! {
    static NOW: Visit;
}

static KEY_HOLDER: LazyLock<Arc<Asker>> =
    LazyLock::new(|| Arc::new(Asker { name: Box::default(), hash: None }));

/// In whose name a node asks another.
pub(super) const IN_THE_NAME_OF: &str = "dtask-caller";
/// Whoever has the cluster's key.
const KEY: &str = "key";

/// Who asks now.
pub(super) fn now() -> Caller {
    NOW.try_with(|visit| visit.caller.clone()).unwrap_or_default()
}

/// In which namespace he asks.
pub fn namespace() -> Option<Arc<str>> {
    NOW.try_with(|visit| visit.namespace.clone()).unwrap_or_default()
}

/// Where it is noted what his call holds, if he has a share.
pub(crate) fn tab() -> Option<Arc<Tab>> {
    NOW.try_with(|visit| visit.tab.clone()).unwrap_or_default()
}

/// Lets a task of its own go on in the name of whoever asks now.
pub fn for_him<F: Future>(work: F) -> impl Future<Output = F::Output> {
    NOW.try_with(Visit::clone).unwrap_or_default().asks(work)
}

/// Who asks now, as the log names him.
pub fn asker() -> Option<Arc<Asker>> {
    match now() {
        Caller::Anybody => None,
        Caller::Key => Some(KEY_HOLDER.clone()),
        Caller::Holder(holder) => Some(holder.asker.clone()),
    }
}

/// Whoever asks now, if he may not look at everything.
pub fn confined() -> Option<Arc<Holder>> {
    match now() {
        Caller::Holder(holder) if holder.pass.is_confined() => Some(holder),
        Caller::Anybody | Caller::Key | Caller::Holder(_) => None,
    }
}

/// The role of the current caller's access token, or `None` if the caller uses no token.
pub fn caller_role() -> Option<Role> {
    match now() {
        Caller::Holder(holder) => Some(holder.pass.role),
        Caller::Anybody | Caller::Key => None,
    }
}

impl Visit {
    /// What is done by `work` is done in his name.
    pub fn asks<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        NOW.scope(self, work)
    }

    /// The same for a moment's work.
    pub(crate) fn asks_now<T>(&self, work: impl FnOnce() -> T) -> T {
        NOW.sync_scope(self.clone(), work)
    }
}

impl Caller {
    /// As the audit names him.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Anybody => None,
            Self::Key => Some(KEY),
            Self::Holder(holder) => Some(&holder.asker.name),
        }
    }

    /// Whether he can take tokens back.
    pub(crate) fn administers(&self) -> bool {
        *self == Self::Key || matches!(self, Self::Holder(it) if it.pass.role == Role::Admin)
    }

    fn word(&self) -> Option<String> {
        match self {
            Self::Anybody => None,
            Self::Key => Some(KEY.to_owned()),
            Self::Holder(holder) => holder.asker.hash.map(|hash| hex(&hash)),
        }
    }
}

impl Shown {
    /// As another node wrote it.
    pub(super) fn read(word: &str) -> Option<Self> {
        if word == KEY {
            return Some(Self::Key);
        }
        let mut hash = [0; 32];
        if word.len() != 2 * hash.len() || !word.is_ascii() {
            return None;
        }
        for (place, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&word[2 * place..2 * place + 2], 16).ok()?;
        }
        Some(Self::Token(hash))
    }
}

fn hex(hash: &[u8; 32]) -> String {
    hash.iter().fold(String::new(), |mut word, byte| {
        let _ = write!(word, "{byte:02x}");
        word
    })
}

/// Says in whose name a request goes to another node. One that says nothing is refused there.
pub fn sign(metadata: &mut MetadataMap) {
    if let Some(word) = now().word().and_then(|word| word.parse().ok()) {
        metadata.insert(IN_THE_NAME_OF, word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_is_read_as_it_was_written() {
        assert_eq!(Caller::Key.word().as_deref().and_then(Shown::read), Some(Shown::Key));
        assert_eq!(Shown::read(&hex(&[0xa7; 32])), Some(Shown::Token([0xa7; 32])));
        for word in ["", "admin", &"g".repeat(64), &"é".repeat(32)] {
            assert_eq!(Shown::read(word), None, "{word}");
        }
    }
}
