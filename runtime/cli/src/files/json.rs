//! Applies the limits on nesting and values to JSON, and parses the JSON files of other programs.

use std::fmt;
use std::rc::Rc;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::tree::{Content, Converter, Error, Foreign, MAX_DEPTH, MAX_VALUES, Node, Origin};

/// Fails unless the text is one JSON value, or several in a row as `jq` prints them.
pub(super) fn check_syntax(text: &str) -> serde_json::Result<()> {
    serde_json::Deserializer::from_str(text)
        .into_iter::<IgnoredAny>()
        .try_for_each(|it| it.map(drop))
}

/// Checks the limits on a text that passed [`check_syntax`]. This counts brackets and separators,
/// because the parser would refuse numbers and escapes that a payload may contain.
pub(super) fn check_limits(text: &str, origin: Origin) -> Result<(), Error> {
    let (mut line, mut depth, mut values, mut previous) = (1, 0_usize, 0, b' ');
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        line += usize::from(byte == b'\n');
        let is_boundary = |byte: u8| byte.is_ascii_whitespace() || b"[]{},:\"".contains(&byte);
        if depth == 0 && origin == Origin::Own {
            values = 0;
        }
        values +=
            usize::from(b"[{\"".contains(&byte) || !is_boundary(byte) && is_boundary(previous));
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            b'"' => {
                while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(b'\\') {
                    bytes.next();
                }
            }
            _ => {}
        }
        if depth > MAX_DEPTH {
            return Err(Error::too_deep(line));
        } else if values > MAX_VALUES {
            return Err(Error::too_many_values(line, origin));
        }
        previous = byte;
    }
    Ok(())
}

/// Parses all values of another program's file.
pub(super) fn foreign(text: &str) -> Result<Vec<Foreign>, Error> {
    // The parser's message includes the line.
    let malformed =
        |error: serde_json::Error| Error { line: None, ..Error::syntax(0, error.to_string()) };
    check_syntax(text).map_err(malformed)?;
    check_limits(text, Origin::Foreign)?;
    let mut converter = Converter::new(Origin::Foreign, false);
    let documents = serde_json::Deserializer::from_str(text).into_iter();
    documents.map(|document| converter.foreign(&document.map_err(malformed)?)).collect()
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self::new(from.deserialize_any(ContentVisitor)?, 0))
    }
}

/// Keeps the repeated keys that `serde_json::Value` would drop.
struct ContentVisitor;

macro_rules! scalars {
    ($($visit:ident($type:ty)),*) => {
        $(fn $visit<E>(self, value: $type) -> Result<Content, E> { Ok(Content::Scalar(value.into())) })*
    };
}

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<Content, E> {
        Ok(Content::Scalar(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Content, A::Error> {
        let mut children = Vec::new();
        while let Some(item) = items.next_element()? {
            children.push(Rc::new(item));
        }
        Ok(Content::List(children))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Content, A::Error> {
        let mut children = Vec::new();
        while let Some((key, value)) = entries.next_entry()? {
            children.extend([key, value].map(Rc::new));
        }
        Ok(Content::Mapping(children))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_in_strings_are_not_nesting_and_do_not_hide_nesting() {
        let nested = |depth| {
            let text = r#"["\"[{", "\\", "]}", "#.repeat(depth) + "\n1e999" + &"]".repeat(depth);
            check_syntax(&text).expect("it is JSON");
            check_limits(&text, Origin::Own).map_err(|error| error.to_string())
        };
        assert_eq!(nested(MAX_DEPTH), Ok(()));
        assert!(nested(MAX_DEPTH + 1).is_err_and(|error| error.contains("128 levels")));
    }

    #[test]
    fn limit_on_values_is_for_each_document_unless_the_file_is_foreign() {
        let list =
            |extra| format!("[{extra}{}true]\n", r#"{},{"a":1.5},"#.repeat(MAX_VALUES / 4 - 1));
        let (full, over) = (list("1,1,"), list("1,1,1,"));
        assert!(check_limits(&format!("{full}[]"), Origin::Own).is_ok());
        for error in [check_limits(&over, Origin::Own).err(), foreign(&format!("{full}1")).err()] {
            assert!(error.is_some_and(|error| error.detail.contains("more than 2000000 values")));
        }
    }
}
