//! Finds the line of a task or field in a YAML text. The parser reports locations only for errors,
//! so the text is parsed again with a visitor that fails when it reaches the target.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::SourceFile;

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
        let name = &self.source.name;
        let text = Some(&*self.source.text).filter(|text| text.len() <= MAX_SEARCHED_BYTES);
        let mut documents = text.into_iter().flat_map(serde_norway::Deserializer::from_str);
        let seek = FieldFinder { item: self.item, field };
        let found = documents.nth(self.document).map(|document| seek.deserialize(document));
        match found.and_then(Result::err).and_then(|error| error.location()) {
            Some(location) => format!("{name}:{}", location.line()),
            None => format!("{name}, task {}", self.item.unwrap_or(self.document) + 1),
        }
    }
}

/// A visitor that fails at the given field of the given task.
#[derive(Clone, Copy)]
struct FieldFinder<'a> {
    item: Option<usize>,
    field: Option<&'a str>,
}

impl<'de> DeserializeSeed<'de> for FieldFinder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldFinder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a task")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        for _ in 0..self.item.unwrap_or_default() {
            list.next_element::<IgnoredAny>()?;
        }
        list.next_element_seed(FieldFinder { item: None, ..self })?;
        Err(A::Error::custom("it has no such task"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        if let Some(field) = self.field {
            while map.next_key_seed(KeyFinder(field))?.is_some() {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Err(A::Error::custom("here the task begins"))
    }
}

/// A visitor that fails while it reads the given key, so that the error has the key's location.
struct KeyFinder<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for KeyFinder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyFinder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field's name")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<(), E> {
        if key == self.0 { Err(E::custom("here it is")) } else { Ok(()) }
    }
}
