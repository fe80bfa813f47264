//! Remembers the names that a replay escapes, because a service finds an outcome by the name that
//! it has given, and a shortened name cannot be decoded.
//!
//! The entry `NAME#name` holds the given name of a call, and `NAME#name#KEY` that of a race's
//! candidate. They have the kind `change`, which a replay does not have to read.

use bytes::Bytes;
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry, escape_name};
use dtask_core::worker::durable::Call;

use super::Journal;

/// The entries that must be recorded before the first entry of the call with this given name.
pub(super) fn missing(journal: &Journal, name: &str, call: &Call) -> Vec<JournalEntry> {
    let own = format!("{}#name", escape_name(name));
    let mut names = vec![(own.clone(), name)];
    if let Call::First { candidates, .. } = call {
        for (key, _) in candidates {
            names.push((format!("{own}#{}", escape_name(key)), &**key));
        }
    }
    let mut entries = Vec::new();
    for (entry, given) in names {
        if escape_name(given) != given && !journal.contains_key(entry.as_str()) {
            let value = Bytes::copy_from_slice(given.as_bytes());
            entries.push(JournalEntry::new(entry, EntryKind::Change, EntryState::Succeeded, value));
        }
    }
    entries
}

pub(super) fn holds_name(entry: &JournalEntry) -> bool {
    entry.name.split('#').nth(1) == Some("name")
}

/// The name under which the service expects the outcome of this entry. `#released` is kept.
pub(super) fn of_call(journal: &Journal, entry: &str) -> String {
    let (name, suffix) = entry.split_at(entry.find('#').unwrap_or(entry.len()));
    given(journal, &format!("{name}#name"), name) + suffix
}

pub(super) fn of_candidate(journal: &Journal, race: &str, key: &str) -> String {
    given(journal, &format!("{race}#name#{key}"), key)
}

fn given(journal: &Journal, entry: &str, escaped: &str) -> String {
    let name = journal.get(entry).map_or(escaped.as_bytes(), |it| &it.value[..]);
    String::from_utf8_lossy(name).into_owned()
}
