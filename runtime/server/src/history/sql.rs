//! A statement that is put together from parts, with its parameters.

use std::fmt::Write as _;

use dtask_core::time::Timestamp;

/// A value in a question.
#[derive(Clone, Debug)]
pub(super) enum Value {
    /// Text.
    Text(Box<str>),
    /// A number.
    Number(i64),
    /// A moment, which each database writes in its own way.
    Time(Timestamp),
}

/// A question: its text, with `$1`, `$2`, … for its values.
#[derive(Clone, Debug)]
pub struct Sql {
    pub(super) text: String,
    pub(super) values: Vec<Value>,
}

impl Sql {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), values: Vec::new() }
    }

    pub(super) fn push(&mut self, text: impl std::fmt::Display) -> &mut Self {
        // Writing into a string cannot fail.
        let _ = write!(self.text, "{text}");
        self
    }

    pub(super) fn bind(&mut self, value: Value) -> &mut Self {
        self.values.push(value);
        let place = self.values.len();
        self.push(format_args!("${place}"))
    }

    pub(super) fn text(&mut self, value: impl Into<Box<str>>) -> &mut Self {
        self.bind(Value::Text(value.into()))
    }
}
