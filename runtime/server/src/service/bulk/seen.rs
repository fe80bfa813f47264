//! The `seen` value, in which a dry run records the revisions of the tasks that it counted, so that
//! the real bulk action can skip tasks edited since.
//!
//! A schedule changes with every run, so only its revision reveals an edit. Few tasks are ever
//! edited, and only those are listed.

use std::collections::BTreeMap;

use dtask_client::api::ApiError;
use dtask_proto::v1;

/// The first character of the encoding: the dry run saw all tasks, or it stopped early.
const ALL: char = '=';
const MORE: char = '+';
/// A node of release 0.4.0 puts this before that character after a dry run with `one_off`.
const ONE_OFF: char = 'o';

/// A dry run stops counting at this many edited tasks. Each takes about 10 bytes.
const EDITED_MAX: usize = 10_000;

/// The revisions of edited tasks, by incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SeenRevisions {
    edited: BTreeMap<u64, u32>,
    /// If true, a task that is not listed had revision 1. Otherwise its revision is unknown.
    all: bool,
}

impl SeenRevisions {
    /// Decodes the result of [`SeenRevisions::encode`]. An empty string records nothing.
    pub(super) fn decode(text: &str) -> Result<Self, ApiError> {
        if text.is_empty() {
            return Ok(Self { edited: BTreeMap::new(), all: false });
        }
        Self::parse(text).ok_or_else(|| {
            let hint = "send `seen` exactly as the dry run returned it, or omit it";
            ApiError::invalid("seen", "is not a value returned by a dry run", hint)
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix(ONE_OFF).unwrap_or(text);
        let all = text.starts_with(ALL);
        let named = text.strip_prefix([ALL, MORE])?.split(',').filter(|pair| !pair.is_empty());
        let pair = |pair: &str| {
            let (incarnation, revision) = pair.split_once('.')?;
            Some((u64::from_str_radix(incarnation, 16).ok()?, revision.parse().ok()?))
        };
        Some(Self { edited: named.map(pair).collect::<Option<_>>()?, all })
    }

    pub(super) fn add(&mut self, task: &v1::Task) {
        if task.revision > 1 {
            self.edited.insert(task.incarnation, task.revision);
        }
    }

    /// Whether a dry run must stop, to keep the value small.
    pub(super) fn is_full(&self) -> bool {
        self.edited.len() >= EDITED_MAX
    }

    pub(super) fn contains(&self, task: &v1::Task) -> bool {
        self.edited.contains_key(&task.incarnation)
    }

    /// Whether the task has been edited since the dry run.
    pub(super) fn is_edited(&self, task: &v1::Task) -> bool {
        match self.edited.get(&task.incarnation) {
            Some(revision) => *revision != task.revision,
            None => self.all && task.revision > 1,
        }
    }

    /// Encodes the revisions for the client. `more` means that the dry run stopped early.
    pub(super) fn encode(&self, more: bool) -> String {
        let pair = |(incarnation, revision)| format!("{incarnation:x}.{revision}");
        let named: Vec<String> = self.edited.iter().map(pair).collect();
        format!("{}{}", if more { MORE } else { ALL }, named.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(incarnation: u64, revision: u32) -> v1::Task {
        v1::Task { incarnation, revision, ..v1::Task::default() }
    }

    #[test]
    fn edits_after_the_dry_run_are_detected() {
        let mut seen = SeenRevisions::decode("").expect("it knows nothing");
        assert!(!seen.is_edited(&task(42, 9)));
        [task(7, 1), task(42, 3), task(43, 2)].iter().for_each(|task| seen.add(task));
        for (more, text) in [(false, "=2a.3,2b.2"), (true, "+2a.3,2b.2")] {
            assert_eq!(seen.encode(more), text);
            let read = SeenRevisions::decode(text).expect("its own word");
            let edited = [task(7, 1), task(7, 2), task(42, 3), task(42, 4)];
            let edited = edited.map(|task| read.is_edited(&task));
            // The earlier revision of a task that the dry run did not reach is unknown.
            assert_eq!(edited, [false, !more, false, true], "{text}");
        }
    }

    #[test]
    fn value_from_a_node_of_release_0_4_0_is_read() {
        assert_eq!(SeenRevisions::decode("o=2a.3").ok(), SeenRevisions::parse("=2a.3"));
    }

    #[test]
    fn malformed_value_is_refused() {
        for text in ["2a.3", "=2a", "=x.3", "=2a.3;2b.2"] {
            let error = SeenRevisions::decode(text).expect_err(text);
            assert_eq!(error.0.errors[0].field, "seen");
        }
    }
}
