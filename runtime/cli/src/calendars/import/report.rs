//! What an import tells its caller: notes, and the problems that make it fail. A script would apply
//! a wrong calendar whatever the warning, so each problem stays until an option decides it.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::spec::text::shell_option;

use super::CalendarImportArgs;
use crate::failure::Failure;

/// The most events that one message names, and the most options in a hint.
const LABELS_MAX: usize = 50;

/// The events to which each message applies.
type Messages = BTreeMap<String, BTreeSet<String>>;

pub(super) struct Report<'a> {
    args: &'a CalendarImportArgs,
    /// The file and the line that are being read, if any.
    pub file: String,
    pub line: Option<u32>,
    /// The options that have matched nothing yet. A typo in one would select other days.
    pub unmatched: BTreeSet<(&'static str, &'a str)>,
    notes: Messages,
    problems: Messages,
    /// The options that would accept the problems.
    options: BTreeSet<String>,
}

impl<'a> Report<'a> {
    pub(super) fn new(args: &'a CalendarImportArgs) -> Self {
        let lists = [
            ("--only", &args.only),
            ("--exclude", &args.exclude),
            ("--observance", &args.observance),
            ("--omit", &args.omit),
        ];
        let texts = lists.map(|(option, list)| list.iter().map(move |it| (option, it.as_str())));
        let conditions = args.conditions.iter().map(|it| ("--where", it.text.as_str()));
        Self {
            args,
            file: String::new(),
            line: None,
            unmatched: texts.into_iter().flatten().chain(conditions).collect(),
            notes: Messages::new(),
            problems: Messages::new(),
            options: BTreeSet::new(),
        }
    }

    pub(super) fn note(&mut self, label: &str, message: &str) {
        self.notes.entry(self.in_file(message)).or_default().insert(named(label).to_owned());
    }

    /// Fails the import. The message names the option that is missing.
    pub(super) fn refuse(&mut self, label: &str, message: &str) {
        let line = self.line.map(|number| format!(" (line {number})")).unwrap_or_default();
        let label = format!("{}{line}", named(label));
        self.problems.entry(self.in_file(message)).or_default().insert(label);
    }

    /// Fails the import unless `--omit` names this part of the input, which cannot be imported.
    pub(super) fn lose(&mut self, label: &str, reason: &str) {
        let args = self.args;
        self.ask("--omit", &args.omit, label, &format!("left out, because {reason}"));
    }

    /// Fails the import unless `--accept` names this part of the input, which may be misread.
    pub(super) fn doubt(&mut self, label: &str, message: &str) {
        let args = self.args;
        self.ask("--accept", &args.accept, label, message);
    }

    fn ask(&mut self, option: &'static str, given: &'a [String], label: &str, message: &str) {
        if let Some(given) = given.iter().find(|it| *it == named(label)) {
            self.unmatched.remove(&(option, given.as_str()));
            self.note(label, message);
        } else {
            self.refuse(label, message);
            if self.options.len() < LABELS_MAX {
                self.options.insert(shell_option(option, named(label)));
            }
        }
    }

    fn in_file(&self, message: &str) -> String {
        format!("{}{}{message}", self.file, if self.file.is_empty() { "" } else { ": " })
    }

    /// Returns the notes, or fails with every problem that no option has decided.
    pub(super) fn check(&self) -> Result<Vec<String>, Failure> {
        let unmatched = self.unmatched.iter().map(|(option, text)| {
            format!("{} matches nothing; correct it or remove it", shell_option(option, text))
        });
        let problems: Vec<_> = lines(&self.problems).chain(unmatched).collect();
        if problems.is_empty() {
            return Ok(lines(&self.notes).map(|line| format!("note: {line}")).collect());
        }
        let failure =
            Failure::usage(format!("the calendar could be wrong:\n  {}", problems.join("\n  ")));
        if self.options.is_empty() {
            return Err(failure);
        }
        Err(failure.hint(format!(
            "correct the input, select days with --only, --exclude or --where, or confirm the \
             result with {}",
            Vec::from_iter(self.options.iter().cloned()).join(" ")
        )))
    }
}

fn named(label: &str) -> &str {
    if label.is_empty() { "(no name)" } else { label }
}

fn lines(messages: &Messages) -> impl Iterator<Item = String> {
    messages.iter().map(|(message, labels)| format!("{message}: {}", listed(labels)))
}

pub(super) fn listed(labels: &BTreeSet<String>) -> String {
    let mut shown: Vec<_> = labels.iter().take(LABELS_MAX).cloned().collect();
    shown
        .extend((labels.len() > LABELS_MAX).then(|| format!("{} more", labels.len() - LABELS_MAX)));
    shown.join("; ")
}
