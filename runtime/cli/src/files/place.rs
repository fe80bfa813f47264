//! On which line of a text something stands. A YAML reader tells that of errors alone, so the text is
//! read once more, by a reader that fails at what it looks for.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::Source;

/// A larger text is not parsed again for each mistake; its tasks are identified by number.
const MAX_SEARCHED_BYTES: usize = 2 << 20;

/// Where a task stands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub source: &'a Source,
    /// Which of its documents, from 0.
    pub document: usize,
    /// Which task of the document's list, from 0.
    pub item: Option<usize>,
}

impl Place<'_> {
    /// `tasks.yaml:7`: the line of one of its fields, or of the task where it does not have that. What is
    /// no YAML is told by its place in the order.
    pub(super) fn of(&self, field: Option<&str>) -> String {
        let name = &self.source.name;
        let text = Some(&*self.source.text).filter(|text| text.len() <= MAX_SEARCHED_BYTES);
        let mut documents = text.into_iter().flat_map(serde_norway::Deserializer::from_str);
        let seek = Seek { item: self.item, field };
        let found = documents.nth(self.document).map(|document| seek.deserialize(document));
        match found.and_then(Result::err).and_then(|error| error.location()) {
            Some(location) => format!("{name}:{}", location.line()),
            None => format!("{name}, task {}", self.item.unwrap_or(self.document) + 1),
        }
    }
}

/// Fails at a field of a task of a list.
#[derive(Clone, Copy)]
struct Seek<'a> {
    item: Option<usize>,
    field: Option<&'a str>,
}

impl<'de> DeserializeSeed<'de> for Seek<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seek<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a task")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        for _ in 0..self.item.unwrap_or_default() {
            list.next_element::<IgnoredAny>()?;
        }
        list.next_element_seed(Seek { item: None, ..self })?;
        Err(A::Error::custom("it has no such task"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        if let Some(field) = self.field {
            while map.next_key_seed(Member(field))?.is_some() {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Err(A::Error::custom("here the task begins"))
    }
}

/// Fails at this key, while it is read: then the error has its place.
struct Member<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for Member<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for Member<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field's name")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<(), E> {
        if key == self.0 { Err(E::custom("here it is")) } else { Ok(()) }
    }
}
