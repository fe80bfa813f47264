//! Reads a YAML or JSON file that consists of one mapping and may contain tasks, such as a forecast
//! model. It has the limits of task files, and its errors name the file and the line.

use std::collections::BTreeSet;

use dtask_client::api::{ApiError, json};
use dtask_proto::v1;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::to_raw_value;

use super::declared::{self, Declared};
use super::{SourceFile, read, yaml};
use crate::failure::Failure;

/// A parsed file, which locates errors in its text.
pub(crate) struct Document<'a> {
    source: &'a SourceFile,
    /// The index of the YAML document. Documents before it contain only comments.
    index: usize,
    blank: BTreeSet<&'a str>,
}

impl<'a> Document<'a> {
    /// Fails unless the file has exactly one document, and that document is a valid `T`.
    pub(crate) fn parse<T: DeserializeOwned>(source: &'a SourceFile) -> Result<(Self, T), Failure> {
        let mut found = Vec::new();
        read::for_each_task(source, |place, json| {
            found.push((place, json.to_owned()));
            found.len() < 2
        })
        .map_err(|wrong| read::to_failure(&[wrong]))?;
        let (place, json) = match &found[..] {
            [(place, json)] if place.item.is_none() => (place, json),
            [] => return Err(Failure::usage(format!("{}: the file is empty", source.name))),
            [.., (place, _)] => {
                let at = place.describe(None);
                let why = "expected one mapping, but found a list or several documents";
                return Err(Failure::usage(format!("{at}: {why}")));
            }
        };
        let blank = declared::blank_keys(&source.text);
        let document = Self { source, index: place.document, blank };
        let value = json::read(json.get().as_bytes()).map_err(|it| document.error(&[], it))?;
        Ok((document, value))
    }

    /// Reads a task with the rules of task files.
    pub(crate) fn task(&self, task: &Value) -> Result<Declared, ApiError> {
        let json = to_raw_value(task).map_err(|error| ApiError::internal(error.to_string()))?;
        Declared::read(&json, &self.blank)
    }

    /// Reads a calendar with the rules of task files.
    pub(crate) fn calendar(calendar: &Value) -> Result<v1::Calendar, ApiError> {
        let json = to_raw_value(calendar).map_err(|error| ApiError::internal(error.to_string()))?;
        let hint = "set `calendar` to its name, and remove the fields of tasks";
        super::calendar::read(&json)
            .unwrap_or_else(|| Err(ApiError::invalid("body", "this is not a calendar", hint)))
    }

    /// Locates an error in the value at `parent`, a path of keys and list indexes.
    pub(crate) fn error(&self, parent: &[&str], error: ApiError) -> Failure {
        let first = error.0.errors.first().cloned().unwrap_or_default();
        let field = if first.field == "body" { "" } else { &first.field };
        let own = field.split(['.', '[', ']']).filter(|part| !part.is_empty());
        let path: Vec<&str> = parent.iter().copied().chain(own).collect();
        let line = yaml::line_of(&self.source.text, self.index, &path);
        let line = line.map(|line| format!(":{line}")).unwrap_or_default();
        let names = path.iter().filter(|part| part.parse::<usize>().is_err());
        let names = names.copied().collect::<Vec<_>>().join(".");
        let detail = if first.detail.is_empty() { &error.0.detail } else { &first.detail };
        let separator = if names.is_empty() { "" } else { ": " };
        Failure::usage(format!("{}{line}: {names}{separator}{detail}", self.source.name))
            .hint(first.hint)
    }
}
