//! A parsed YAML or JSON document, before it becomes a JSON value. A YAML alias shares the node of
//! its anchor, so the size of the expanded document is known before memory is spent on it.

use std::fmt;
use std::rc::Rc;

use serde_json::{Map, Value};

/// The nesting limit. It equals that of the JSON parser and leaves a payload more than 100 levels.
pub(super) const MAX_DEPTH: usize = 128;

/// The most values in one document, including keys. Each takes about 200 bytes of memory.
pub(super) const MAX_VALUES: usize = 2_000_000;

/// The most repeated keys of a text that are listed.
pub(crate) const MAX_REPEATED: usize = 1_000;

/// Who wrote a text, which decides how strictly it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A file for DTask. One document is in memory at a time.
    Own,
    /// A file for another program. It may repeat keys and have values that JSON lacks. Its
    /// documents are in memory together, and so share the limit on values.
    Foreign,
}

#[derive(Debug)]
pub(super) struct Error {
    /// The line of the problem, counted from 1.
    pub line: Option<usize>,
    pub detail: String,
    /// Whether the text is malformed, as opposed to too large or unsupported.
    pub is_syntax: bool,
}

impl Error {
    pub(super) fn syntax(line: usize, detail: impl Into<String>) -> Self {
        Self { line: Some(line), detail: detail.into(), is_syntax: true }
    }

    pub(super) fn unsupported(line: usize, detail: impl Into<String>) -> Self {
        Self { is_syntax: false, ..Self::syntax(line, detail) }
    }

    pub(super) fn too_deep(line: usize) -> Self {
        let detail = format!("lists and mappings are nested more than {MAX_DEPTH} levels deep");
        Self::unsupported(line, detail)
    }

    pub(super) fn too_many_values(line: usize, origin: Origin) -> Self {
        let (whole, parts) = match origin {
            Origin::Own => ("a document", "documents or files"),
            Origin::Foreign => ("the input", "files"),
        };
        let detail =
            format!("{whole} has more than {MAX_VALUES} values; split it into several {parts}");
        Self::unsupported(line, detail)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(out, "line {line}: {}", self.detail),
            None => out.write_str(&self.detail),
        }
    }
}

/// A document of another program's file.
#[derive(Debug)]
pub(crate) struct Foreign {
    pub value: Value,
    /// The paths of the keys that appear more than once in their mapping. The last value counts.
    pub repeated: Vec<String>,
}

pub(super) enum Content {
    Scalar(Value),
    List(Vec<Rc<Node>>),
    /// Keys and values in turn.
    Mapping(Vec<Rc<Node>>),
}

pub(super) struct Node {
    pub content: Content,
    /// The line on which the node starts, or 0 if the parser does not report it.
    pub line: usize,
    /// The number of values, with aliases expanded.
    pub values: usize,
    /// The length of all strings, with aliases expanded.
    pub bytes: usize,
    /// The levels of lists and mappings, with aliases expanded.
    pub depth: usize,
}

impl Node {
    pub(super) fn new(content: Content, line: usize) -> Self {
        let (mut values, mut bytes, mut depth) = (1, 0, 0);
        match &content {
            Content::Scalar(value) => bytes = value.as_str().map_or(0, str::len),
            Content::List(children) | Content::Mapping(children) => {
                for child in children {
                    values += child.values;
                    bytes += child.bytes;
                    depth = depth.max(child.depth);
                }
                depth += 1;
            }
        }
        Self { content, line, values, bytes, depth }
    }

    /// The line of the key or item at `path`, which consists of keys and list indexes. If that does
    /// not exist, this is the line of its closest parent.
    pub(super) fn line_of(&self, path: &[&str]) -> usize {
        let Some((step, rest)) = path.split_first() else { return self.line };
        let line = match &self.content {
            Content::Scalar(_) => None,
            Content::List(items) => {
                step.parse().ok().and_then(|index: usize| Some(items.get(index)?.line_of(rest)))
            }
            Content::Mapping(children) => {
                let mut entries = children.as_chunks().0.iter();
                let entry = entries.find(|[key, _]| key.as_key().is_ok_and(|key| key == *step));
                entry.map(|[key, value]| if rest.is_empty() { key } else { value }.line_of(rest))
            }
        };
        line.unwrap_or(self.line)
    }

    fn as_key(&self) -> Result<String, Error> {
        match &self.content {
            Content::Scalar(Value::String(key)) => Ok(key.clone()),
            Content::Scalar(key) if !key.is_null() => Ok(key.to_string()),
            Content::Scalar(_) | Content::List(_) | Content::Mapping(_) => {
                Err(Error::syntax(self.line, "a key must be a string, a number or a boolean"))
            }
        }
    }
}

/// Converts the documents of one text into JSON values.
pub(super) struct Converter {
    origin: Origin,
    /// Whether the key `<<` merges other mappings into its own, as in YAML.
    has_merges: bool,
    /// The repeated keys of this document. A path grows as its enclosing values are completed.
    repeated: Vec<String>,
    repeats_left: usize,
}

impl Converter {
    pub(super) const fn new(origin: Origin, has_merges: bool) -> Self {
        Self { origin, has_merges, repeated: Vec::new(), repeats_left: MAX_REPEATED }
    }

    pub(super) fn foreign(&mut self, document: &Node) -> Result<Foreign, Error> {
        Ok(Foreign { value: self.value(document)?, repeated: std::mem::take(&mut self.repeated) })
    }

    pub(super) fn value(&mut self, node: &Node) -> Result<Value, Error> {
        match &node.content {
            Content::Scalar(value) => Ok(value.clone()),
            Content::List(items) => {
                let items = items.iter().enumerate();
                items.map(|(index, item)| self.within(format_args!("[{index}]"), item)).collect()
            }
            Content::Mapping(children) => self.mapping(children.as_chunks().0).map(Value::Object),
        }
    }

    /// Converts a child, and adds its key or index to the paths of the repeated keys within it.
    fn within(&mut self, step: fmt::Arguments<'_>, child: &Node) -> Result<Value, Error> {
        let before = self.repeated.len();
        let value = self.value(child);
        for path in &mut self.repeated[before..] {
            path.insert_str(0, &step.to_string());
        }
        value
    }

    fn mapping(&mut self, entries: &[[Rc<Node>; 2]]) -> Result<Map<String, Value>, Error> {
        let (mut mapping, mut merged) = (Map::new(), Vec::new());
        for [key, value] in entries {
            let (line, key) = (key.line, key.as_key()?);
            if mapping.contains_key(&key) {
                if self.origin == Origin::Own {
                    return Err(Error::syntax(line, format!("duplicate entry with key {key:?}")));
                } else if self.repeats_left > 0 {
                    self.repeats_left -= 1;
                    self.repeated.push(format!(".{key:.64}"));
                }
            }
            let mut value = self.within(format_args!(".{key:.64}"), value)?;
            // The first mapping of a list takes precedence, and so does the last `<<`.
            if self.has_merges && key == "<<" {
                match value.take() {
                    Value::Array(list) => {
                        merged.extend(list.into_iter().rev().map(|it| (line, it)))
                    }
                    one => merged.push((line, one)),
                }
            }
            mapping.insert(key, value);
        }
        if self.has_merges {
            mapping.remove("<<");
        }
        // The merged mappings are complete, because they were built by this function too.
        for (line, defaults) in merged.into_iter().rev() {
            let Value::Object(defaults) = defaults else {
                return Err(Error::syntax(line, "`<<` takes a mapping or a list of mappings"));
            };
            for (key, value) in defaults {
                mapping.entry(key).or_insert(value);
            }
        }
        Ok(mapping)
    }
}
