//! Parses YAML, and the JSON of importers, into values within a memory budget. Aliases are expanded,
//! and merge keys (`<<`) are resolved from the inside out, so a merged mapping may contain a merge.

use std::cell::{Cell, RefCell};
use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde_json::value::RawValue;
use serde_norway::value::{Tag, TaggedValue};
use serde_norway::{Mapping, Value};

use super::outline::{self, Error, MAX_VALUES, Outline};

/// How far aliases may expand a text beyond its own size: enough for 100,000 tasks that share a
/// few dozen fields. A value counts as [`VALUE_BYTES`] plus its text.
const MAX_EXPANSION: usize = 128 << 20;
const VALUE_BYTES: usize = 32;

/// The most repeated keys of a text that are listed.
pub(crate) const MAX_REPEATED: usize = 1_000;

/// A document of another program's file.
#[derive(Debug)]
pub(crate) struct Foreign {
    pub value: serde_json::Value,
    /// The paths of the keys that appear more than once in their mapping. The last value counts.
    pub repeated: Vec<String>,
}

/// Fails if the text exceeds a limit, and otherwise parses one document at a time. Stop at the
/// first error: the parser repeats it forever.
pub(super) fn documents(text: &str) -> Result<impl Iterator<Item = Result<Value, Error>>, Error> {
    let parser = Parser::for_yaml(text, outline::scan(text)?)?;
    Ok(serde_norway::Deserializer::from_str(text).map(move |document| {
        parser.values_left.set(MAX_VALUES + MAX_EXPANSION / VALUE_BYTES);
        parser.yaml(document)
    }))
}

/// Parses all documents of a YAML text. They are in memory together, and so share one limit.
pub(super) fn foreign_yaml(text: &str) -> Result<Vec<Foreign>, Error> {
    let outline = outline::scan(text)?;
    check_total(&outline)?;
    let parser = Parser { allows_repeats: true, ..Parser::for_yaml(text, outline)? };
    let documents = serde_norway::Deserializer::from_str(text);
    documents.map(|document| parser.foreign(&parser.yaml(document)?)).collect()
}

/// As [`foreign_yaml`], for one JSON value or several in a row as `jq` prints them.
pub(super) fn foreign_json(text: &str) -> Result<Vec<Foreign>, Error> {
    check_total(&outline::scan(text)?)?;
    let parser = Parser { allows_repeats: true, has_merges: false, ..Parser::new(usize::MAX) };
    let read = |json: serde_json::Result<&RawValue>| {
        let value = json.and_then(|json| parser.deserialize(json));
        parser.foreign(&value.map_err(|error| parser.error(Some(error.line()), &error))?)
    };
    serde_json::Deserializer::from_str(text).into_iter().map(read).collect()
}

/// The likely cause of a syntax error. The parser may notice it some lines after it occurs.
pub(super) fn syntax_hint(text: &str, line: Option<usize>) -> String {
    let line = line.unwrap_or(1).max(1);
    let failing = text.lines().nth(line - 1).unwrap_or_default();
    let value = failing.split_once(": ").map_or("", |(_, value)| value.trim());
    if value.starts_with(['*', '@', '%', '`']) {
        return format!("write it in quotes: \"{value}\"");
    }
    let cause = |text: &str| match text.trim_start_matches(' ') {
        text if text.starts_with('\t') => Some("is indented with a tab; use spaces"),
        text if text.starts_with("```") => Some("is a Markdown code fence; remove it"),
        text if text.starts_with("//") => Some("is a // comment; YAML uses # and JSON has none"),
        text if text.contains('\u{a0}') => Some("has a no-break space; use an ordinary space"),
        _ => None,
    };
    let nearby = text.lines().zip(1..=line).skip(line.saturating_sub(5));
    let hints = nearby.filter_map(|(text, line)| Some(format!("line {line} {}", cause(text)?)));
    hints.last().unwrap_or_default()
}

/// Refuses early what [`Parser`] would refuse after it has built the first values.
fn check_total(outline: &Outline) -> Result<(), Error> {
    if outline.values > MAX_VALUES { Err(too_many_values()) } else { Ok(()) }
}

fn too_many_values() -> Error {
    let detail =
        format!("the input has more than {MAX_VALUES} values; split it into several files");
    Error::limit(None, detail)
}

/// Builds the values of one text, and charges them to its budgets.
struct Parser {
    bytes_left: Cell<usize>,
    values_left: Cell<usize>,
    has_merges: bool,
    allows_repeats: bool,
    /// The repeated keys of this document. A path grows as its enclosing values are completed.
    repeated: RefCell<Vec<String>>,
    repeats_left: Cell<usize>,
}

impl Parser {
    const fn new(bytes: usize) -> Self {
        Self {
            bytes_left: Cell::new(bytes),
            values_left: Cell::new(MAX_VALUES + 1),
            has_merges: true,
            allows_repeats: false,
            repeated: RefCell::new(Vec::new()),
            repeats_left: Cell::new(MAX_REPEATED),
        }
    }

    fn for_yaml(text: &str, outline: Outline) -> Result<Self, Error> {
        if let Some(error) = outline.ambiguous_alias {
            return Err(error);
        }
        // The parser would read a comment and the JSON after it as one string.
        let mut rest = text.lines().skip_while(|line| line.starts_with("//"));
        if text.starts_with("//") && rest.next().is_some_and(|line| line.starts_with(['{', '['])) {
            let detail = "unexpected `//` at line 1".to_owned();
            return Err(Error { line: Some(1), detail, is_syntax: true });
        }
        // Only aliases make a text grow, and an alias starts with an asterisk.
        let own_size = text.len().saturating_mul(if text.contains('*') { 8 } else { usize::MAX });
        Ok(Self::new(own_size.saturating_add(MAX_EXPANSION)))
    }

    fn yaml(&self, document: serde_norway::Deserializer<'_>) -> Result<Value, Error> {
        let line = |error: &serde_norway::Error| error.location().map(|location| location.line());
        self.deserialize(document).map_err(|error| self.error(line(&error), &error))
    }

    fn foreign(&self, value: &Value) -> Result<Foreign, Error> {
        let value = serde_json::to_value(value).map_err(|error| self.error(None, &error))?;
        Ok(Foreign { value, repeated: self.repeated.take() })
    }

    fn error(&self, line: Option<usize>, error: &dyn fmt::Display) -> Error {
        let detail = match self.values_left.get() {
            0 if self.allows_repeats => return too_many_values(),
            left if left == 0 || self.bytes_left.get() == 0 => {
                format!("YAML aliases expand the file by more than {} MiB", MAX_EXPANSION >> 20)
            }
            _ => return Error { line, detail: error.to_string(), is_syntax: true },
        };
        Error::limit(None, detail)
    }

    /// Builds a value, and adds its key or index to the paths of the repeated keys within it.
    fn within<T>(&self, step: impl Fn() -> String, build: impl FnOnce() -> T) -> T {
        let before = self.repeated.borrow().len();
        let value = build();
        for path in &mut self.repeated.borrow_mut()[before..] {
            path.insert_str(0, &step());
        }
        value
    }

    fn repeat<E: de::Error>(&self, key: &Value) -> Result<(), E> {
        if !self.allows_repeats {
            let key = serde_json::to_string(key).unwrap_or_default();
            return Err(E::custom(format!("duplicate entry with key {key}")));
        }
        if let Some(left) = self.repeats_left.get().checked_sub(1) {
            self.repeats_left.set(left);
            self.repeated.borrow_mut().push(path_step(key));
        }
        Ok(())
    }
}

fn path_step(key: &Value) -> String {
    match key.as_str() {
        Some(key) => format!(".{key:.64}"),
        None => format!(".{:.64}", serde_json::to_string(key).unwrap_or_default()),
    }
}

/// Fails once the budget is used up.
fn charge<E: de::Error>(left: &Cell<usize>, amount: usize) -> Result<(), E> {
    left.set(left.get().saturating_sub(amount));
    if left.get() == 0 { Err(E::custom("the document is too large")) } else { Ok(()) }
}

impl<'de> DeserializeSeed<'de> for &Parser {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        charge(&self.values_left, 1)?;
        charge(&self.bytes_left, VALUE_BYTES)?;
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &Parser {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a YAML value (put a number of more than 64 bits in quotes)")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        charge(&self.bytes_left, text.len())?;
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) =
            self.within(|| format!("[{}]", list.len()), || items.next_element_seed(self))?
        {
            list.push(item);
        }
        Ok(Value::Sequence(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let (mut mapping, mut merged) = (Mapping::new(), Vec::new());
        while let Some(key) = entries.next_key_seed(self)? {
            if mapping.contains_key(&key) {
                self.repeat(&key)?;
            }
            let mut value = self.within(|| path_step(&key), || entries.next_value_seed(self))?;
            // Each `<<` counts, and a later one takes precedence.
            if self.has_merges && key == "<<" {
                match std::mem::take(&mut value) {
                    Value::Sequence(list) => merged.extend(list.into_iter().rev()),
                    one => merged.push(one),
                }
            }
            mapping.insert(key, value);
        }
        if self.has_merges {
            mapping.remove("<<");
        }
        // The merged mappings are complete, because they were built by this function too.
        for defaults in merged.into_iter().rev() {
            let Value::Mapping(defaults) = defaults else {
                return Err(de::Error::custom("`<<` takes a mapping or a list of mappings"));
            };
            for (key, value) in defaults {
                mapping.entry(key).or_insert(value);
            }
        }
        Ok(Value::Mapping(mapping))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Value, A::Error> {
        let (tag, contents) = tagged.variant::<String>()?;
        if tag.is_empty() {
            return Err(de::Error::custom("a YAML tag is empty"));
        }
        charge(&self.bytes_left, tag.len())?;
        let value = contents.newtype_variant_seed(self)?;
        Ok(Value::Tagged(Box::new(TaggedValue { tag: Tag::new(tag), value })))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn yaml_documents(text: &str) -> Result<Vec<Value>, String> {
        documents(text).and_then(Iterator::collect).map_err(|error| error.to_string())
    }

    fn parsed(text: &str) -> serde_json::Value {
        serde_json::to_value(&yaml_documents(text).expect(text)[0]).expect("it is JSON too")
    }

    #[test]
    fn chained_merges_keep_every_key() {
        let list = parsed(
            "- &base {dry_run: true, region: eu}\n\
             - &mid {<<: *base, region: us, table: orders}\n\
             - &top {limit: 5, <<: *mid}\n\
             - {inner: [{<<: [{limit: 1}, *top, *base]}]}\n",
        );
        let expected =
            |limit| json!({"dry_run": true, "region": "us", "table": "orders", "limit": limit});
        assert_eq!(list[2], expected(5));
        assert_eq!(list[3]["inner"][0], expected(1));
    }

    #[test]
    fn redefined_anchor_never_gives_the_value_of_another_anchor() {
        assert_eq!(parsed("[&a 1, *a, &a 2, *a]"), json!([1, 1, 2, 2]));
        for text in ["[&a 1, &a 2, &b 3, *a]", "[&a 1, &a 2, *a, &b 3]", "[&a 1, &a 2, *a, &a 3]"] {
            let error = yaml_documents(text).expect_err(text);
            assert!(error.contains("&a is defined more than once"), "{error}");
        }
    }

    #[test]
    fn alias_expansion_is_limited() {
        let text = format!("- &a {}\n- [{}]", "x".repeat(1 << 20), "*a, ".repeat(10_000));
        let error = yaml_documents(&text).expect_err("it expands to 10 GB");
        assert!(error.contains("aliases expand the file by more than 128 MiB"), "{error}");
    }

    #[test]
    fn foreign_documents_share_one_limit_on_values() {
        let aliases = format!("- &a [{}]\n- [{}]", "1,".repeat(1_100), "*a,".repeat(1_000));
        let errors = [
            foreign_yaml(&format!("{aliases}\n---\n{aliases}")).err(),
            foreign_json(&"1 ".repeat(MAX_VALUES + 1)).err(),
        ];
        for error in errors.map(|it| it.map(|error| error.detail).unwrap_or_default()) {
            assert!(error.contains("more than 2000000 values"), "{error}");
        }
    }
}
