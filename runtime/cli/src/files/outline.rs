//! Measures a YAML or JSON text in one linear pass, without building its values. The YAML parser
//! needs quadratic time for deep nesting and loads a whole document before it applies any limit,
//! so this pass runs first. It only finds token boundaries; syntax errors are left to the parser.

use std::collections::BTreeMap;
use std::fmt;

/// The nesting limit. It equals the parsers' own limit and leaves a payload more than 100 levels.
pub(crate) const MAX_DEPTH: usize = 128;

/// The most values in one document. The parsers hold about 200 bytes for each.
pub(super) const MAX_VALUES: usize = 2_000_000;

#[derive(Debug)]
pub(super) struct Error {
    /// The line of the problem, counted from 1.
    pub line: Option<usize>,
    pub detail: String,
    /// Whether the parser refused the text. Its description then includes the line.
    pub is_syntax: bool,
}

impl Error {
    /// An error for a text that may be valid YAML but exceeds a limit.
    pub(super) fn limit(line: Option<usize>, detail: String) -> Self {
        Self { line, detail, is_syntax: false }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line.filter(|_| !self.is_syntax) {
            Some(line) => write!(out, "line {line}: {}", self.detail),
            None => out.write_str(&self.detail),
        }
    }
}

/// The facts about a text that the YAML parser's caller needs.
#[derive(Debug, Default)]
pub(super) struct Outline {
    /// The number of values in all documents.
    pub values: usize,
    /// The first alias that the parser would resolve to the wrong value. The parser numbers anchors
    /// by counting distinct names, so a redefined anchor shares its number with the next anchor.
    pub ambiguous_alias: Option<Error>,
}

/// Fails as soon as the text nests more than [`MAX_DEPTH`] levels, or a document has more than
/// [`MAX_VALUES`] values.
pub(super) fn scan(text: &str) -> Result<Outline, Error> {
    let mut scanner = Scanner { rest: text, line: 1, ..Scanner::default() };
    loop {
        scanner.skip_while(is_space);
        let Some(first) = scanner.peek() else { return Ok(scanner.outline) };
        scanner.token(first);
        if scanner.indents.len() + scanner.flow_depth > MAX_DEPTH {
            let detail = format!("lists and mappings are nested more than {MAX_DEPTH} levels deep");
            return Err(Error::limit(Some(scanner.line), detail));
        }
        if scanner.document.values > MAX_VALUES {
            let detail = format!(
                "a document has more than {MAX_VALUES} values; split it into several documents or files"
            );
            return Err(Error::limit(Some(scanner.line), detail));
        }
    }
}

#[derive(Default)]
struct Scanner<'a> {
    rest: &'a str,
    line: usize,
    column: usize,
    /// The number of open brackets and braces.
    flow_depth: usize,
    /// The columns of the open block collections.
    indents: Vec<usize>,
    /// The column of this line's first token that a later `:` would turn into a key.
    key_column: Option<usize>,
    document: Document<'a>,
    outline: Outline,
}

/// The state that starts again with each document.
#[derive(Default)]
struct Document<'a> {
    /// The number of scalars, aliases and collections.
    values: usize,
    /// The parser's number for each anchor name.
    numbers: BTreeMap<&'a str, usize>,
    /// The name that received each number last.
    names: BTreeMap<usize, &'a str>,
    /// The aliases so far, with the number that each refers to and its line.
    aliases: BTreeMap<usize, (&'a str, usize)>,
}

fn is_break(c: char) -> bool {
    matches!(c, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}')
}

fn is_space(c: char) -> bool {
    c == ' ' || c == '\t' || is_break(c)
}

impl<'a> Scanner<'a> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn advance(&mut self) -> Option<char> {
        let c = self.peek()?;
        self.rest = &self.rest[c.len_utf8()..];
        self.column += 1;
        if is_break(c) {
            self.line += usize::from(c == '\n');
            self.column = 0;
            self.key_column = None;
        }
        Some(c)
    }

    fn skip_while(&mut self, matches: impl Fn(char) -> bool) -> &'a str {
        let start = self.rest;
        while self.peek().is_some_and(&matches) {
            self.advance();
        }
        &start[..start.len() - self.rest.len()]
    }

    /// Whether the text continues with `word` and then white space or its end.
    fn at_word(&self, word: &str) -> bool {
        self.rest.strip_prefix(word).is_some_and(|rest| rest.chars().next().is_none_or(is_space))
    }

    fn at_document_marker(&self) -> bool {
        self.column == 0 && (self.at_word("---") || self.at_word("..."))
    }

    /// The smallest column at which a scalar can continue on another line.
    fn scalar_indent(&self) -> usize {
        self.indents.last().map_or(0, |column| column + 1)
    }

    fn token(&mut self, first: char) {
        let (column, in_flow) = (self.column, self.flow_depth > 0);
        if first == '#' || first == '%' && column == 0 {
            self.skip_while(|c| !is_break(c));
            return;
        }
        if self.at_document_marker() {
            self.skip_while(|c| !is_space(c));
            self.indents.clear();
            self.document = Document::default();
            return;
        }
        while !in_flow && self.indents.last().is_some_and(|open| *open > column) {
            self.indents.pop();
        }
        let is_indicator = match first {
            ',' | ']' | '}' => true,
            '-' => self.at_word("-"),
            '?' | ':' => in_flow || self.at_word(&self.rest[..1]),
            _ => false,
        };
        if !is_indicator && !in_flow {
            self.key_column.get_or_insert(column);
        }
        // JSON documents follow each other without a marker.
        if matches!(first, '[' | '{') && !in_flow && self.indents.is_empty() {
            self.document.values = 0;
        }
        // A list item and an explicit key are values even if they are empty.
        if !is_indicator || matches!(first, '-' | '?') {
            self.document.values += 1;
            self.outline.values += 1;
        }
        self.advance();
        match first {
            '[' | '{' => self.flow_depth += 1,
            ']' | '}' => self.flow_depth = self.flow_depth.saturating_sub(1),
            _ if is_indicator && (in_flow || first == ',') => {}
            _ if is_indicator => {
                let start = self.key_column.take().unwrap_or(column);
                if start >= self.scalar_indent() {
                    self.indents.push(start);
                }
            }
            '&' | '*' => self.anchor_or_alias(first == '&'),
            '!' => self.tag(),
            '|' | '>' if !in_flow => self.block_scalar(),
            '"' | '\'' => self.quoted_scalar(first),
            _ => self.plain_scalar(),
        }
    }

    fn anchor_or_alias(&mut self, is_anchor: bool) {
        let name = self.skip_while(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
        let Document { numbers, names, aliases, .. } = &mut self.document;
        let wrong = if is_anchor {
            let number = numbers.len();
            numbers.insert(name, number);
            names.insert(number, name);
            // Aliases are resolved after the whole document is loaded, so earlier ones move too.
            aliases.get(&number).copied()
        } else {
            let Some(number) = numbers.get(name) else { return };
            aliases.insert(*number, (name, self.line));
            (names.get(number) != Some(&name)).then_some((name, self.line))
        };
        if let (Some((name, line)), None) = (wrong, &self.outline.ambiguous_alias) {
            let detail = format!(
                "the anchor &{name} is defined more than once; give each anchor its own name"
            );
            self.outline.ambiguous_alias = Some(Error::limit(Some(line), detail));
        }
    }

    fn tag(&mut self) {
        if self.peek() == Some('<') {
            self.skip_while(|c| c != '>' && !is_space(c));
            self.advance();
        } else {
            self.skip_while(|c| !is_space(c) && !matches!(c, ',' | '[' | ']' | '{' | '}'));
        }
    }

    fn quoted_scalar(&mut self, quote: char) {
        while let Some(c) = self.advance() {
            let is_escape = match quote {
                '"' => c == '\\',
                _ => c == quote && self.peek() == Some(quote),
            };
            if is_escape {
                self.advance();
            } else if c == quote {
                return;
            }
        }
    }

    fn plain_scalar(&mut self) {
        let in_flow = self.flow_depth > 0;
        while let Some(c) = self.peek() {
            if c == ':' && self.at_word(":") || in_flow && matches!(c, ',' | '[' | ']' | '{' | '}')
            {
                return;
            }
            if !is_space(c) {
                self.advance();
                continue;
            }
            self.skip_while(is_space);
            let is_outdented = !in_flow && self.column < self.scalar_indent();
            if is_outdented || self.peek() == Some('#') || self.at_document_marker() {
                return;
            }
        }
    }

    fn block_scalar(&mut self) {
        let header = self.skip_while(|c| c.is_ascii_digit() || c == '+' || c == '-');
        self.skip_while(|c| !is_break(c));
        self.skip_while(|c| c == ' ' || is_break(c));
        let indent = match header.chars().find_map(|c| c.to_digit(10)) {
            Some(extra) => self.indents.last().unwrap_or(&0) + extra as usize,
            None => self.column.max(self.scalar_indent()),
        };
        while !self.rest.is_empty() && self.column >= indent.max(1) {
            self.skip_while(|c| !is_break(c));
            self.skip_while(|c| c == ' ' || is_break(c));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_nesting_counts() {
        let kinds: [fn(usize) -> String; 6] = [
            |depth| "[".repeat(depth),
            |depth| "{\"a\":".repeat(depth),
            |depth| "[\"]\", ']', # ]\n".repeat(depth),
            |depth| "- ".repeat(depth),
            |depth| "? ".repeat(depth),
            |depth| (0..depth).map(|level| format!("{}a:\n", " ".repeat(level))).collect(),
        ];
        for nested in kinds {
            assert!(scan(&nested(MAX_DEPTH)).is_ok(), "{}", nested(3));
            assert!(scan(&nested(MAX_DEPTH + 1)).is_err(), "{}", nested(3));
        }
    }

    #[test]
    fn brackets_in_text_are_not_nesting_and_do_not_hide_nesting() {
        let brackets = "[".repeat(200);
        for template in [
            "a: \"\\\" @\"\n",
            "a: 'it''s @'\n",
            "a: it's @\n",
            "a: 5\" disk\n  @\n",
            "a: b # it's @\n",
            "a: |\n  \"@\n\n  @\n",
            "a:\n- b: >2-\n      x\n    @\n  c: d\n",
            "a: [b, \"@\", c\"d]\n",
            "a: &x !!str |\n '@\n",
        ] {
            let text = template.replace('@', &brackets);
            serde_norway::from_str::<serde_norway::Value>(&text).expect(template);
            assert!(scan(&text).is_ok(), "{template}");
            assert!(scan(&format!("{text}z: {brackets}")).is_err(), "{template}");
            assert!(scan(&format!("{text}---\n{brackets}")).is_err(), "{template}");
        }
    }

    #[test]
    fn json_and_yaml_have_one_limit_on_the_values_of_a_document() {
        for (start, item) in [("[", "1,"), ("{\"a\":[", "{},"), ("[", "?,"), ("", "-\n")] {
            let error = scan(&format!("{start}{}", item.repeat(MAX_VALUES + 1))).expect_err(item);
            assert!(error.detail.contains("more than 2000000 values"), "{error}");
        }
        assert!(scan(&"[1]\n".repeat(MAX_VALUES / 2 + 1)).is_ok());
    }
}
