//! What a dry run has seen of the tasks that it counted, in one word for the act that follows.
//!
//! A schedule changes with each of its runs, so the time of its latest change does not tell whether
//! somebody has edited it. Its revision does. Few tasks were ever edited, and only those are named.

use std::collections::BTreeMap;

use dtask_client::api::Fault;
use dtask_proto::v1;

/// What the word begins with: all tasks were looked at, or there were more.
const ALL: char = '=';
const MORE: char = '+';

/// Revisions by incarnation, of tasks that somebody has edited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    edited: BTreeMap<u64, u32>,
    /// A task that is not named had its first revision; else nothing is known of it.
    all: bool,
}

impl Seen {
    /// Reads what [`Seen::word`] wrote; no word knows nothing.
    ///
    /// # Errors
    /// It is not from a dry run.
    pub(in crate::service) fn read(word: &str) -> Result<Self, Fault> {
        if word.is_empty() {
            return Ok(Self { edited: BTreeMap::new(), all: false });
        }
        Self::parse(word).ok_or_else(|| {
            let hint = "send `seen` exactly as the dry run returned it, or omit it";
            Fault::invalid("seen", "is not a value returned by a dry run", hint)
        })
    }

    fn parse(word: &str) -> Option<Self> {
        let all = word.starts_with(ALL);
        let named = word.strip_prefix([ALL, MORE])?.split(',').filter(|pair| !pair.is_empty());
        let pair = |pair: &str| {
            let (incarnation, revision) = pair.split_once('.')?;
            Some((u64::from_str_radix(incarnation, 16).ok()?, revision.parse().ok()?))
        };
        Some(Self { edited: named.map(pair).collect::<Option<_>>()?, all })
    }

    /// Remembers a task as it is.
    pub(in crate::service) fn add(&mut self, task: &v1::Task) {
        if task.revision > 1 {
            self.edited.insert(task.incarnation, task.revision);
        }
    }

    /// Whether it can tell of a task that was edited before whether it was again.
    pub(in crate::service) fn names(&self, task: &v1::Task) -> bool {
        self.edited.contains_key(&task.incarnation)
    }

    /// Whether somebody has edited a task since.
    pub(super) fn is_edited(&self, task: &v1::Task) -> bool {
        match self.edited.get(&task.incarnation) {
            Some(revision) => *revision != task.revision,
            None => self.all && task.revision > 1,
        }
    }

    /// All of it, for who sends it back; `more` tasks may have been there.
    pub(in crate::service) fn word(&self, more: bool) -> String {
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
    fn what_was_edited_since_is_told_from_what_was_edited_before() {
        let mut seen = Seen::read("").expect("it knows nothing");
        assert!(!seen.is_edited(&task(42, 9)));
        [task(7, 1), task(42, 3), task(43, 2)].iter().for_each(|task| seen.add(task));
        for (more, word) in [(false, "=2a.3,2b.2"), (true, "+2a.3,2b.2")] {
            assert_eq!(seen.word(more), word);
            let read = Seen::read(word).expect("its own word");
            let edited = [task(7, 1), task(7, 2), task(42, 3), task(42, 4)];
            let edited = edited.map(|task| read.is_edited(&task));
            // Of a task beyond those that were counted nobody knows what it was.
            assert_eq!(edited, [false, !more, false, true], "{word}");
        }
    }

    #[test]
    fn another_word_is_refused() {
        for word in ["2a.3", "=2a", "=x.3", "=2a.3;2b.2"] {
            let fault = Seen::read(word).expect_err(word);
            assert_eq!(fault.0.errors[0].field, "seen");
        }
    }
}
