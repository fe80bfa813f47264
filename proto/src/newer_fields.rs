//! The fields that a release has added to a request which older nodes also accept. Those nodes would
//! ignore them. A test compares this table with the released schemas. The fields of a task are in
//! [`crate::fields`] instead.

use serde::Serialize;
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewerField {
    pub name: &'static str,
    /// The first release that has it.
    pub release: &'static str,
}

/// Each request, a release, and the fields that it has added since the previous release.
pub const NEWER_FIELDS: &[Row] = &[];

type Row = (&'static str, &'static str, &'static [&'static str]);

impl NewerField {
    /// The newest such field that has a value in `request`, whose message is named `message`.
    pub fn newest_in(message: &str, request: &impl Serialize) -> Option<Self> {
        Self::newest_of(NEWER_FIELDS, message, request)
    }

    fn newest_of(table: &[Row], message: &str, request: &impl Serialize) -> Option<Self> {
        let mut rows = table.iter().filter(|row| row.0 == message).peekable();
        // Most requests have no row, and are not converted.
        rows.peek()?;
        let json = serde_json::to_value(request).ok()?;
        let fields = rows
            .flat_map(|&(_, release, names)| names.iter().map(move |&name| Self { name, release }));
        fields.filter(|it| has_value(&json[it.name])).max_by_key(|it| numbers(it.release))
    }

    /// Whether a node of this version knows the field.
    pub fn is_known_to(&self, version: &str) -> bool {
        numbers(version) >= numbers(self.release)
    }
}

fn has_value(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_set) => *is_set,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Number(_) | Value::Object(_) => true,
    }
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::LimitQueueRequest;

    #[test]
    fn only_a_field_with_a_value_needs_its_release() {
        let table: [Row; 1] = [("LimitQueueRequest", "0.5.0", &["ordered"])];
        let find = |ordered| {
            let request = LimitQueueRequest { ordered, ..Default::default() };
            NewerField::newest_of(&table, "LimitQueueRequest", &request)
        };
        assert_eq!((find(None), find(Some(false))), (None, None));
        let field = find(Some(true)).expect("it is listed");
        let known = ["", "0.4.9", "0.5.0", "0.10.1-rc.1"].map(|it| field.is_known_to(it));
        assert_eq!((field.name, known), ("ordered", [false, false, true, true]));
    }
}
