//! The conditions of `--where`, which select the rows of a list or the events of an iCalendar file.

use std::str::FromStr;

/// One `--where COLUMN=VALUE`.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub column: String,
    pub value: String,
    /// The condition as it was given.
    pub text: String,
}

impl FromStr for Condition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (column, value) = text.split_once('=').ok_or("write it as COLUMN=VALUE")?;
        Ok(Self { column: fold(column), value: fold(value), text: text.to_owned() })
    }
}

/// The form in which the names and values of columns are compared.
pub(super) fn fold(text: &str) -> String {
    text.trim().to_lowercase()
}

/// Whether the text is one of the words, which `|` separates.
pub(super) fn is_in(words: &str, text: &str) -> bool {
    let text = fold(text);
    words.split('|').any(|word| word == text)
}
