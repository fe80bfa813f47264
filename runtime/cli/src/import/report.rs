//! The result of an import, and its two renderings: a task file for standard output and notes for
//! standard error. Every note appears in both.

use std::collections::{BTreeSet, HashMap, HashSet};

use dtask_client::api::ApiError;
use dtask_proto::v1;

use super::losses::Losses;
use super::notes::Notes;
use super::secrets;
use crate::failure::Failure;
use crate::files::{input, write};

/// The size limit of the task file. Every task of a crontab repeats the variables above it, so the
/// output can be far larger than the input.
const OUTPUT_BYTES_MAX: usize = input::MAX_BYTES;
/// Limits memory for an input of tiny invalid entries. About this many tasks fill the output.
const ENTRIES_MAX: usize = 100_000;
const SPLIT_HINT: &str = "split the input and import each part separately";

/// A note for importers that write `misfire: skip`.
pub(super) const MISFIRE_NOTE: &str = "every schedule has `misfire: skip`, as in the old scheduler: \
    a fire time that passes while the cluster is down never runs. Add `notify: {missed: URL}` to \
    be notified of it, or remove the line to run it late";

/// One job of another scheduler.
#[derive(Debug)]
pub(super) struct Entry {
    /// Identifies the job in the input, such as `line 3`.
    pub label: String,
    /// The job's original text. It is written as a comment if the job is not carried over.
    pub source: String,
    /// The user's own comments on the job.
    pub comments: Vec<String>,
    /// Fields that are not carried over, and differences in behavior.
    pub notes: Notes,
    pub paused: bool,
    /// The users that the job runs as, which DTask cannot carry over.
    pub users: Vec<String>,
    /// How many other jobs became steps of this task.
    pub merged: usize,
    /// The task, or the reason why the job is not carried over.
    pub task: Result<v1::TaskSpec, String>,
}

impl Entry {
    pub(super) fn new(label: String, task: Result<v1::TaskSpec, String>) -> Self {
        let (source, comments, notes, users) = Default::default();
        Self { label, source, comments, notes, paused: false, users, merged: 0, task }
    }

    fn min_output_bytes(&self) -> usize {
        match &self.task {
            Ok(task) => {
                let steps = task.steps.iter().map(|step| step.payload.len());
                let notes = self.notes.texts.iter().map(String::len);
                task.payload.len() + steps.chain(notes).sum::<usize>()
            }
            Err(reason) => reason.len(),
        }
    }
}

/// Everything that an importer found in its input.
#[derive(Debug)]
pub(super) struct Report {
    header: &'static str,
    /// Notes about the input as a whole.
    pub notes: Vec<String>,
    pub losses: Losses,
    entries: Vec<Entry>,
    min_output_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Rendered {
    pub file: String,
    /// The lines for standard error. The last one counts the entries.
    pub messages: Vec<String>,
}

impl Report {
    /// An empty report whose task file starts with `header` as a comment.
    pub(super) fn new(header: &'static str, notes: &[&str]) -> Self {
        let notes = notes.iter().map(|note| (*note).to_owned()).collect();
        Self { header, notes, losses: Losses::default(), entries: Vec::new(), min_output_bytes: 0 }
    }

    /// Fails if there are too many entries, or if the task file would be too large.
    pub(super) fn push(&mut self, mut entry: Entry) -> Result<(), Failure> {
        if let Some(task) = entry.task.as_mut().ok().filter(|task| has_no_retries(task)) {
            // The old scheduler would not start the job again after a restart either.
            task.set_delivery(v1::Delivery::AtMostOnce);
        }
        self.min_output_bytes += entry.min_output_bytes();
        self.entries.push(entry);
        check_count(self.entries.len())?;
        check_size(self.min_output_bytes)
    }

    pub(super) fn entries_mut(&mut self) -> &mut [Entry] {
        &mut self.entries
    }

    /// Renders the report without its invalid tasks. Fails if the task file would be too large.
    pub(super) fn render(self) -> Result<(Rendered, Losses), Failure> {
        let mut losses = self.losses;
        let (mut tasks, mut omitted) = (String::new(), String::new());
        let (mut notes, mut warnings) = (Grouped::default(), Grouped::default());
        let (mut total, mut left_out) = (0, 0);
        let mut ids = HashSet::new();
        for entry in self.entries {
            total += 1 + entry.merged;
            let comments = entry.comments.join("\n");
            let mut found = secrets::in_text("a comment", &comments);
            let converted = entry.task.and_then(|task| {
                let document = document(&task, entry.paused)?;
                match ids.insert(task.id.clone()) {
                    true => Ok((task, document)),
                    false => Err(format!("an earlier entry also has the id {}", task.id)),
                }
            });
            let label = match converted {
                Ok((task, document)) => {
                    losses.users.extend(entry.users);
                    for (field, note) in entry.notes.dropped {
                        let first = (note, BTreeSet::new());
                        losses.fields.entry(field).or_insert(first).1.insert(task.id.clone());
                    }
                    found.extend(secrets::in_task(&task));
                    // A blank line before `---` would extend a block scalar that ends a document.
                    tasks += "---\n";
                    tasks += &comment(&comments);
                    for note in entry.notes.texts {
                        tasks += &comment(&format!("Note: {note}"));
                        notes.add(&task.id, note);
                    }
                    tasks += &document;
                    task.id
                }
                Err(reason) => {
                    left_out += 1 + entry.merged;
                    found.extend(secrets::in_text("a comment", &entry.source));
                    omitted += "\n";
                    omitted += &comment(&comments);
                    omitted += &comment(&format!("Not carried over ({}): {reason}", entry.label));
                    omitted.extend(entry.source.lines().map(|line| comment(&format!("  {line}"))));
                    notes.add(&entry.label, format!("not carried over: {reason}"));
                    losses.jobs.push((entry.label.clone(), reason));
                    entry.label
                }
            };
            for place in found {
                warnings.add(&label, format!("{place} {}", secrets::WARNING));
            }
            check_size(tasks.len() + omitted.len())?;
        }
        let general: String =
            self.notes.iter().map(|note| comment(&format!("Note: {note}"))).collect();
        let file = format!("{}{general}{omitted}\n{tasks}", comment(self.header));
        check_size(file.len())?;

        let general = self.notes.iter().filter(|_| total > 0).map(|note| format!("note: {note}"));
        let mut messages: Vec<_> =
            general.chain(notes.lines("note")).chain(warnings.lines("warning")).collect();
        messages.push(summary(total, left_out, ids.len()));
        Ok((Rendered { file, messages }, losses))
    }
}

/// Whether the job, or one of its steps, is never retried. All steps share one `delivery`.
fn has_no_retries(task: &v1::TaskSpec) -> bool {
    match &task.steps[..] {
        [] => task.max_retries == Some(0),
        steps => steps.iter().any(|step| step.max_retries.or(task.max_retries) == Some(0)),
    }
}

pub(crate) fn check_count(entries: usize) -> Result<(), Failure> {
    if entries <= ENTRIES_MAX {
        return Ok(());
    }
    Err(Failure::usage(format!("the input has more than {ENTRIES_MAX} entries")).hint(SPLIT_HINT))
}

fn check_size(bytes: usize) -> Result<(), Failure> {
    if bytes <= OUTPUT_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the task file would be larger than {}, which is the limit of an import",
        input::size(OUTPUT_BYTES_MAX)
    );
    Err(Failure::usage(message).hint(SPLIT_HINT))
}

fn summary(total: usize, left_out: usize, tasks: usize) -> String {
    let entries = if total == 1 { "entry" } else { "entries" };
    let plural = if tasks == 1 { "" } else { "s" };
    let written = format!("read {total} {entries}, wrote {tasks} task{plural}");
    match left_out {
        0 => written,
        1 => format!("{written}; 1 of {total} {entries} is not carried over"),
        _ => format!("{written}; {left_out} of {total} entries are not carried over"),
    }
}

/// The validation error of a task, with its remedy, in one line.
pub(super) fn describe(error: ApiError) -> String {
    let Failure { message, hint, .. } = error.into();
    if hint.is_empty() { message } else { format!("{message} ({hint})") }
}

fn document(task: &v1::TaskSpec, paused: bool) -> Result<String, String> {
    let mut fields = write::fields(task).map_err(describe)?;
    if paused {
        fields.shift_insert(1, "paused".to_owned(), true.into());
    }
    write::document_of(fields).map_err(describe)
}

/// Prefixes each line with `#`, and replaces characters that YAML forbids or reads as line ends.
pub(crate) fn comment(text: &str) -> String {
    let is_unsafe = |c: char| {
        c.is_control() && c != '\t'
            || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
    };
    let line = |line: &str| match line.trim_end() {
        "" => "#\n".to_owned(),
        line => format!("# {}\n", line.replace(is_unsafe, " ")),
    };
    text.lines().map(line).collect()
}

/// Messages with the entries that they apply to, so that a repeated message is printed once.
#[derive(Default)]
struct Grouped {
    index: HashMap<String, usize>,
    groups: Vec<(String, Vec<String>)>,
}

impl Grouped {
    fn add(&mut self, label: &str, message: String) {
        let index = *self.index.entry(message).or_insert_with_key(|message| {
            self.groups.push((message.clone(), Vec::new()));
            self.groups.len() - 1
        });
        let labels = &mut self.groups[index].1;
        if labels.last().is_none_or(|last| last != label) {
            labels.push(label.to_owned());
        }
    }

    fn lines(self, level: &'static str) -> impl Iterator<Item = String> {
        self.groups
            .into_iter()
            .map(move |(message, labels)| format!("{level}: {}: {message}", labels.join(", ")))
    }
}

/// A report as a user sees it, for the importers' tests.
#[cfg(test)]
pub(super) struct Imported {
    pub file: String,
    pub stderr: String,
    pub losses: Losses,
    /// The documents of the task file.
    pub tasks: Vec<serde_json::Value>,
}

#[cfg(test)]
impl Imported {
    /// Renders a report and checks that `dtask apply` accepts the file.
    #[track_caller]
    pub(super) fn new(report: Result<Report, Failure>) -> Self {
        use crate::files::{SourceFile, read};

        let (Rendered { file, messages }, losses) =
            report.and_then(Report::render).expect("a valid input");
        let source = SourceFile { name: "imported.yaml".to_owned(), text: file.clone() };
        if let Err(failure) = read::tasks(&[source]) {
            panic!("{failure}\n{file}");
        }
        let documents = input::yaml_documents(&file).expect("YAML");
        let tasks = documents.into_iter().map(|it| it.value).filter(|value| !value.is_null());
        Self { tasks: tasks.collect(), file, stderr: messages.join("\n"), losses }
    }

    pub(super) fn ids(&self) -> Vec<&str> {
        self.tasks.iter().filter_map(|task| task["id"].as_str()).collect()
    }

    /// The names that `--drop-field` must be given.
    pub(super) fn dropped(&self) -> Vec<&str> {
        self.losses.fields.keys().map(String::as_str).collect()
    }

    #[track_caller]
    pub(super) fn assert_reports(&self, texts: &[&str]) {
        for text in texts {
            assert!(self.stderr.contains(text), "{text:?} is missing from:\n{}", self.stderr);
        }
    }
}
