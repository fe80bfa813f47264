//! Describes where a task or one of its fields is in a file.

use super::SourceFile;
use super::yaml::line_of;

/// A larger text is not parsed again for each mistake; its tasks are identified by number.
const MAX_SEARCHED_BYTES: usize = 2 << 20;

/// The position of a task in a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskLocation<'a> {
    pub source: &'a SourceFile,
    /// The index of the YAML document.
    pub document: usize,
    /// The task's index, if the document is a list.
    pub item: Option<usize>,
}

impl TaskLocation<'_> {
    /// Formats the location of `field`, or of the task if it lacks that field, as `tasks.yaml:7`.
    /// Falls back to the task's number if the line cannot be found.
    pub(super) fn describe(&self, field: Option<&str>) -> String {
        self.describe_path(field.into_iter())
    }

    /// Like [`Self::describe`], for a path of keys and list indexes.
    pub(super) fn describe_path<'a>(&self, fields: impl Iterator<Item = &'a str>) -> String {
        let name = &self.source.name;
        let item = self.item.map(|item| item.to_string());
        let mut path: Vec<&str> = fields.collect();
        path.splice(..0, item.as_deref());
        let text = Some(&*self.source.text).filter(|text| text.len() <= MAX_SEARCHED_BYTES);
        match text.and_then(|text| line_of(text, self.document, &path)) {
            Some(line) => format!("{name}:{line}"),
            None => format!("{name}, task {}", self.item.unwrap_or(self.document) + 1),
        }
    }
}
