//! Reads the fields of a JSON object and tracks which ones were read, so that an importer reports
//! every field that it does not carry over, including those that it does not know.

use serde_json::{Map, Value};

use super::notes::Notes;

/// The unread fields of an object. Reading a field removes it. A missing field and `null` both read
/// as the empty value, and a value of the wrong type is an error that names the field.
#[derive(Debug)]
pub(super) struct Fields {
    /// The object's path with a trailing dot, or empty at the top level.
    prefix: String,
    unread: Map<String, Value>,
}

impl Fields {
    pub(super) fn new(object: Map<String, Value>) -> Self {
        Self { prefix: String::new(), unread: object }
    }

    /// The full path of a field, for messages.
    pub(super) fn path(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Reads a field of any type.
    pub(super) fn take(&mut self, key: &str) -> Value {
        self.unread.get_mut(key).map(Value::take).unwrap_or_default()
    }

    /// Marks fields as read that a general note already covers.
    pub(super) fn skip(&mut self, keys: &[&str]) {
        for key in keys {
            self.take(key);
        }
    }

    fn wrong_type(&self, key: &str, expected: &str) -> String {
        format!("`{}` must be {expected}", self.path(key))
    }

    pub(super) fn text(&mut self, key: &str) -> Result<String, String> {
        match self.take(key) {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text),
            _ => Err(self.wrong_type(key, "a string; put it in quotes")),
        }
    }

    /// Reads a string, or the text of an integer or a boolean.
    pub(super) fn scalar(&mut self, key: &str) -> Result<String, String> {
        match self.take(key) {
            Value::Null => Ok(String::new()),
            value => scalar(value).ok_or_else(|| self.wrong_type(key, "a string")),
        }
    }

    /// Reads a boolean, also in the YAML 1.1 spellings that `kubectl` accepts.
    pub(super) fn flag(&mut self, key: &str) -> Result<bool, String> {
        match self.scalar(key).map(|text| text.to_ascii_lowercase()).as_deref() {
            Ok("true" | "yes" | "y" | "on") => Ok(true),
            Ok("false" | "no" | "n" | "off" | "") => Ok(false),
            _ => Err(self.wrong_type(key, "true or false")),
        }
    }

    pub(super) fn number(&mut self, key: &str) -> Result<Option<u32>, String> {
        let text = match self.take(key) {
            Value::Null => Some(String::new()),
            Value::Number(number) => Some(number.to_string()),
            other => scalar(other),
        };
        let wrong = || self.wrong_type(key, "a whole number from 0 to 4294967295");
        match text.ok_or_else(wrong)?.as_str() {
            "" => Ok(None),
            // Some generators write every number with a fraction.
            text => text.strip_suffix(".0").unwrap_or(text).parse().map(Some).map_err(|_| wrong()),
        }
    }

    fn list(&mut self, key: &str) -> Result<Vec<Value>, String> {
        match self.take(key) {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => Ok(items),
            _ => Err(self.wrong_type(key, "a list")),
        }
    }

    pub(super) fn texts(&mut self, key: &str) -> Result<Vec<String>, String> {
        let items = self.list(key)?.into_iter();
        let text = |item| match item {
            Value::String(text) => Ok(text),
            _ => Err(self.wrong_type(key, "a list of strings; put each item in quotes")),
        };
        items.map(text).collect()
    }

    pub(super) fn object(&mut self, key: &str) -> Result<Self, String> {
        let value = self.take(key);
        self.nested(key, value)
    }

    pub(super) fn objects(&mut self, key: &str) -> Result<Vec<Self>, String> {
        let items = self.list(key)?.into_iter().enumerate();
        items.map(|(index, item)| self.nested(&format!("{key}[{index}]"), item)).collect()
    }

    fn nested(&self, key: &str, value: Value) -> Result<Self, String> {
        let unread = match value {
            Value::Null => Map::new(),
            Value::Object(object) => object,
            _ => return Err(self.wrong_type(key, "an object")),
        };
        Ok(Self { prefix: format!("{}.", self.path(key)), unread })
    }

    /// Reads an object whose values are strings, such as labels.
    pub(super) fn pairs(&mut self, key: &str) -> Result<Vec<(String, String)>, String> {
        let mut object = self.object(key)?;
        let names: Vec<_> = object.unread.keys().cloned().collect();
        names.into_iter().map(|name| object.scalar(&name).map(|value| (name, value))).collect()
    }

    /// Reports each unread field that has a value. It needs `--drop-field` unless it is among the
    /// `harmless` ones, because an unknown field may change the job's outcome.
    pub(super) fn finish(self, harmless: &[&str], notes: &mut Notes) {
        for (key, text) in self.left() {
            match harmless.contains(&key) {
                true => notes.push(text),
                false => notes.drop_field(key, text),
            }
        }
    }

    /// Reports the unread fields of an object that only describes a job.
    pub(super) fn finish_description(self, notes: &mut Notes) {
        notes.texts.extend(self.left().map(|(_, text)| text));
    }

    /// The name of each unread field that has a value, and the note on it.
    pub(super) fn left(&self) -> impl Iterator<Item = (&str, String)> {
        let unread = self.unread.iter().filter(|(_, value)| !is_empty(value));
        unread.map(|(key, _)| (key.as_str(), format!("`{}` is not carried over", self.path(key))))
    }
}

fn scalar(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => None,
    }
}

/// Whether a value is `null`, or an empty string, list or object.
pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(object) => object.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// The message of an API error response as the end of a sentence, or an empty string.
pub(super) fn api_error<'a>(values: impl IntoIterator<Item = &'a Value>) -> String {
    let message = |value: &Value| {
        let message = value["error"].as_str().or(value["message"].as_str())?;
        Some(format!(", but the error {:?}", message.chars().take(200).collect::<String>()))
    };
    values.into_iter().find_map(message).unwrap_or_default()
}
