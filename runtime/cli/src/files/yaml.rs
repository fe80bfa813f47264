//! Parses YAML into values. Aliases are expanded within a memory budget, and merge keys (`<<`) are
//! resolved from the inside out, so a merged mapping may itself contain a merge.

use std::cell::Cell;
use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde_norway::value::{Tag, TaggedValue};
use serde_norway::{Mapping, Value};

use super::outline::{self, Error};

/// The most values in one document. The parser holds about 200 bytes for each.
const MAX_VALUES: usize = 2_000_000;

/// How far aliases may expand a text beyond its own size: enough for 100,000 tasks that share a
/// few dozen fields. A value counts as [`VALUE_BYTES`] plus its text.
const MAX_EXPANSION: usize = 128 << 20;
const VALUE_BYTES: usize = 32;

/// Fails if the text exceeds a limit, and otherwise parses one document at a time. Stop at the
/// first error: the parser repeats it forever.
pub(super) fn documents(text: &str) -> Result<impl Iterator<Item = Result<Value, Error>>, Error> {
    let outline = outline::scan(text)?;
    if let Some(error) = outline.ambiguous_alias {
        return Err(error);
    }
    if outline.values > MAX_VALUES {
        let detail = format!(
            "a YAML document has more than {MAX_VALUES} values; split it with `---` or into files"
        );
        return Err(Error::limit(None, detail));
    }
    // Only aliases make a text grow, and an alias starts with an asterisk.
    let own_size = text.len().saturating_mul(if text.contains('*') { 8 } else { usize::MAX });
    let budget = Cell::new(Some(own_size.saturating_add(MAX_EXPANSION)));
    Ok(serde_norway::Deserializer::from_str(text).map(move |document| {
        Builder { budget: &budget }.deserialize(document).map_err(|error| match budget.get() {
            Some(_) => Error {
                line: error.location().map(|location| location.line()),
                detail: error.to_string(),
                is_syntax: true,
            },
            None => {
                let limit = MAX_EXPANSION >> 20;
                Error::limit(None, format!("YAML aliases expand the file by more than {limit} MiB"))
            }
        })
    }))
}

/// Builds a value and charges its size to the budget, which is `None` once it is used up.
#[derive(Clone, Copy)]
struct Builder<'a> {
    budget: &'a Cell<Option<usize>>,
}

impl Builder<'_> {
    fn charge<E: de::Error>(self, bytes: usize) -> Result<(), E> {
        self.budget.set(self.budget.get().and_then(|left| left.checked_sub(bytes)));
        self.budget.get().map(drop).ok_or_else(|| E::custom("the document is too large"))
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        self.charge(VALUE_BYTES)?;
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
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
        self.charge(text.len())?;
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(Value::Sequence(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut mapping = Mapping::new();
        while let Some(key) = entries.next_key_seed(self)? {
            if mapping.contains_key(&key) {
                let key = serde_json::to_string(&key).unwrap_or_default();
                return Err(de::Error::custom(format!("duplicate entry with key {key}")));
            }
            mapping.insert(key, entries.next_value_seed(self)?);
        }
        // The merged mappings are complete, because they were built by this function too.
        let merged = match mapping.remove("<<") {
            None => Vec::new(),
            Some(Value::Sequence(list)) => list,
            Some(one) => vec![one],
        };
        for defaults in merged {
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
        self.charge(tag.len())?;
        let value = contents.newtype_variant_seed(self)?;
        Ok(Value::Tagged(Box::new(TaggedValue { tag: Tag::new(tag), value })))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::files::input::yaml_documents;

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
}
