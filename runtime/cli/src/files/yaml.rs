//! Parses YAML within the limits on nesting, values and aliases. The parser reports one event at a
//! time, so reading stops at the place where a text exceeds a limit.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::rc::Rc;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use serde_json::Value;

use super::tree::{Content, Converter, Error, Foreign, MAX_DEPTH, MAX_VALUES, Node, Origin};

/// How far aliases may expand a text beyond its own size: enough for 100,000 tasks that share a
/// dozen fields. A value counts as [`VALUE_BYTES`] plus its text.
const MAX_EXPANSION: usize = 128 << 20;
const VALUE_BYTES: usize = 32;

/// The characters that end a line in YAML 1.1, and so in many programs, but not in YAML 1.2.
pub(crate) const AMBIGUOUS_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// Parses one document at a time. Stop at the first error.
pub(super) fn documents(text: &str) -> Result<impl Iterator<Item = Result<Value, Error>>, Error> {
    let mut converter = Converter::new(Origin::Own, true);
    Ok(Reader::new(text, Origin::Own)?.map(move |document| converter.value(&*document?)))
}

/// Parses all documents of another program's file.
pub(super) fn foreign(text: &str) -> Result<Vec<Foreign>, Error> {
    let mut converter = Converter::new(Origin::Foreign, true);
    Reader::new(text, Origin::Foreign)?.map(|document| converter.foreign(&*document?)).collect()
}

/// The line of the value at `path` in a document, as in [`Node::line_of`].
pub(super) fn line_of(text: &str, document: usize, path: &[&str]) -> Option<usize> {
    let root = Reader::new(text, Origin::Own).ok()?.map_while(Result::ok).nth(document)?;
    Some(root.line_of(path))
}

/// The likely cause of a syntax error. The parser may notice it some lines after it occurs, or
/// report the start of the value before it.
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
    let hint = |(text, line): (&str, usize)| Some(format!("line {line} {}", cause(text)?));
    let lines = text.lines().zip(1_usize..);
    let earlier = lines.clone().take(line).skip(line.saturating_sub(5)).filter_map(hint).last();
    earlier
        .or_else(|| hint(lines.skip(line).find(|(text, _)| !text.is_empty())?))
        .unwrap_or_default()
}

/// An iterator over the documents of a text.
struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    origin: Origin,
    /// The completed nodes of this document that have an anchor, by the parser's number for it.
    anchors: BTreeMap<usize, Rc<Node>>,
    values: usize,
    expansion: usize,
}

impl Iterator for Reader<'_> {
    type Item = Result<Rc<Node>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.origin == Origin::Own {
            self.values = 0;
        }
        let document = self.node(0).transpose();
        self.anchors.clear();
        // A mistake can end the first value of a document early, so the end must be valid too.
        if matches!(document, Some(Ok(_)))
            && let Some(Err(error)) = self.parser.peek()
        {
            return Some(Err(malformed(&error)));
        }
        document
    }
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, origin: Origin) -> Result<Self, Error> {
        // The parser would read a comment and the JSON after it as one string.
        let mut rest = text.lines().skip_while(|line| line.starts_with("//"));
        if text.starts_with("//") && rest.next().is_some_and(|line| line.starts_with(['{', '['])) {
            return Err(Error::syntax(1, "unexpected `//`"));
        }
        if let Some((at, c)) = AMBIGUOUS_BREAKS.iter().find_map(|c| Some((text.find(*c)?, *c))) {
            let detail = format!(
                "some programs read the character U+{0:04X} as a line ending; remove it, or write \
                 it as \\u{0:04X} in double quotes",
                u32::from(c)
            );
            return Err(Error::unsupported(text[..at].split('\n').count(), detail));
        }
        // With these options, block scalars have the same values as in kubectl and PyYAML.
        let options = granit_parser::options! {
            block_scalar_eof_without_line_feed: true,
            block_scalar_indent_at_least_one: true,
        };
        let parser = Parser::new_from_str_with_options(text, options);
        Ok(Self { parser, origin, anchors: BTreeMap::new(), values: 0, expansion: 0 })
    }

    /// The next event that starts a node, with its line. `None` ends a collection or the text.
    fn event(&mut self) -> Result<Option<(Event<'a>, usize)>, Error> {
        for event in &mut self.parser {
            let (event, span) = event.map_err(|error| malformed(&error))?;
            if event.is_node() {
                return Ok(Some((event, span.start.line())));
            } else if matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
                break;
            }
        }
        Ok(None)
    }

    /// Reads the next node, which is inside `depth` lists and mappings.
    fn node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, Error> {
        let Some((event, line)) = self.event()? else { return Ok(None) };
        if let Some(anchor) = event.alias_id() {
            return self.alias(anchor, depth, line).map(Some);
        }
        self.count(1, line)?;
        let mut content = match event.scalar() {
            Some((text, style)) => Content::Scalar(self.scalar(text, style, event.tag(), line)?),
            None if depth == MAX_DEPTH => return Err(Error::too_deep(line)),
            None => {
                let mut children = Vec::new();
                while let Some(child) = self.node(depth + 1)? {
                    children.push(child);
                }
                let is_list = matches!(event, Event::SequenceStart { .. });
                if is_list { Content::List(children) } else { Content::Mapping(children) }
            }
        };
        if let Some(tag) = event.tag().and_then(local_name) {
            if self.origin == Origin::Own {
                return Err(Error::unsupported(
                    line,
                    format!("the YAML tag {tag} is not supported"),
                ));
            }
            // An importer must not take `!Ref name` for the text `name`.
            let entry = [Content::Scalar(tag.into()), content];
            content = Content::Mapping(entry.map(|it| Rc::new(Node::new(it, line))).into());
        }
        let node = Rc::new(Node::new(content, line));
        self.anchors.extend(event.anchor_id().map(|anchor| (anchor, Rc::clone(&node))));
        Ok(Some(node))
    }

    fn alias(&mut self, anchor: usize, depth: usize, line: usize) -> Result<Rc<Node>, Error> {
        let node = self.anchors.get(&anchor).cloned();
        let node = node.ok_or_else(|| Error::syntax(line, "an alias is inside its own anchor"))?;
        self.expansion += node.values * VALUE_BYTES + node.bytes;
        if self.expansion > MAX_EXPANSION {
            let detail =
                format!("YAML aliases expand the file by more than {} MiB", MAX_EXPANSION >> 20);
            return Err(Error::unsupported(line, detail));
        } else if depth + node.depth > MAX_DEPTH {
            return Err(Error::too_deep(line));
        }
        self.count(if self.origin == Origin::Own { 1 } else { node.values }, line)?;
        Ok(node)
    }

    fn count(&mut self, values: usize, line: usize) -> Result<(), Error> {
        self.values += values;
        if self.values > MAX_VALUES {
            Err(Error::too_many_values(line, self.origin))
        } else {
            Ok(())
        }
    }

    fn scalar(
        &self,
        text: &str,
        style: ScalarStyle,
        tag: Option<&Tag>,
        line: usize,
    ) -> Result<Value, Error> {
        let kind = tag.and_then(Tag::core_suffix).filter(|kind| *kind != "str");
        let is_inferred = style.is_plain() && tag.is_none_or(|tag| local_name(tag).is_some());
        if kind.is_none() && !is_inferred {
            return Ok(text.into());
        }
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        let has_radix = |(prefix, radix)| {
            digits.strip_prefix(prefix).is_some_and(|it| u128::from_str_radix(it, radix).is_ok())
        };
        let is_integer = digits.starts_with(|c| matches!(c, '1'..='9'))
            && digits.bytes().all(|byte| byte.is_ascii_digit())
            || [("0x", 16), ("0o", 8), ("0b", 2)].into_iter().any(has_radix);
        // The library that writes YAML decides what a number is, so an export reads back the same.
        let number = text.parse::<serde_norway::Number>().ok();
        let value = match (kind, text, number) {
            (None | Some("null"), "" | "~" | "null" | "Null" | "NULL", _) => Value::Null,
            (None | Some("bool"), "true" | "True" | "TRUE", _) => true.into(),
            (None | Some("bool"), "false" | "False" | "FALSE", _) => false.into(),
            (None | Some("int"), _, Some(number)) if !number.is_f64() => serde_json::json!(number),
            (None | Some("int"), ..) if is_integer => {
                let detail = "an integer has more than 64 bits; write it in quotes";
                return Err(Error::unsupported(line, detail));
            }
            (None | Some("float"), _, Some(number)) => {
                if !number.is_finite() && self.origin == Origin::Own {
                    return Err(Error::unsupported(
                        line,
                        format!("{text} is not a valid JSON number"),
                    ));
                }
                number.as_f64().into()
            }
            (None, ..) => text.into(),
            (Some(kind), ..) => {
                return Err(Error::syntax(
                    line,
                    format!("the value does not match its tag !!{kind}"),
                ));
            }
        };
        Ok(value)
    }
}

fn malformed(error: &ScanError) -> Error {
    let (line, column) = (error.marker().line(), error.marker().col() + 1);
    match error.kind() {
        ErrorKind::RecursionLimitExceeded => Error::too_deep(line),
        ErrorKind::PlainScalarStartsWithDashFlowIndicator => {
            Error::syntax(line, "a lone - in brackets needs quotes; write \"-\"")
        }
        kind => Error::syntax(line, format!("{kind} (column {column})")),
    }
}

/// The name of a tag that one program defines for itself, such as `!Ref`.
fn local_name(tag: &Tag) -> Option<String> {
    Some(format!("{}{}", tag.handle(), tag.suffix())).filter(|name| name.starts_with('!'))
}
