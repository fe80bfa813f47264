//! Finds the commands in the shell snippets of the help and the docs, so that tests can parse them.
//!
//! It understands quotes, comments, continuation lines, pipes and lists, redirections,
//! here-documents and command substitution. Every expansion becomes `1`, which is valid as a name,
//! a path and a number.

use std::iter::Peekable;
use std::str::Chars;

/// The words of each simple command in `script`.
pub(super) fn commands(script: &str) -> Vec<Vec<String>> {
    let mut lexer = Lexer { chars: script.chars().peekable(), commands: Vec::new() };
    lexer.list(false);
    lexer.commands
}

/// The `sh` and `console` blocks of a Markdown page as scripts, without prompts and sample output.
pub(super) fn scripts(page: &str) -> Vec<String> {
    let mut scripts = Vec::new();
    let mut lines = page.lines().map(str::trim_start);
    while let Some(line) = lines.next() {
        let Some(language) = line.strip_prefix("```") else { continue };
        let mut script = String::new();
        for line in lines.by_ref().take_while(|line| !line.starts_with("```")) {
            let code = match line.strip_prefix("$ ") {
                Some(code) => code,
                None if language == "sh" || script.ends_with("\\\n") => line,
                None => continue,
            };
            script += &format!("{code}\n");
        }
        if ["sh", "console"].contains(&language) {
            scripts.push(script);
        }
    }
    scripts
}

struct Lexer<'a> {
    chars: Peekable<Chars<'a>>,
    commands: Vec<Vec<String>>,
}

impl Lexer<'_> {
    /// Reads commands to the end of the script or, if `is_nested`, to the closing parenthesis.
    fn list(&mut self, is_nested: bool) {
        let mut words = Vec::new();
        let mut heredoc: Option<String> = None;
        loop {
            self.skip(" \t");
            match self.chars.peek().copied() {
                Some('#') => while self.chars.next_if(|c| *c != '\n').is_some() {},
                Some('<' | '>') => {
                    let operator = self.skip("<>&");
                    self.skip(" ");
                    let target = self.word();
                    heredoc = target.filter(|_| operator == "<<").or(heredoc);
                }
                end @ (None | Some('\n' | ';' | '|' | '&' | '(' | ')')) => {
                    self.chars.next();
                    if !words.is_empty() {
                        self.commands.push(std::mem::take(&mut words));
                    }
                    if let Some(delimiter) = heredoc.take_if(|_| end == Some('\n')) {
                        while self.chars.peek().is_some() && self.until('\n') != delimiter {}
                    }
                    if end.is_none() || is_nested && end == Some(')') {
                        return;
                    }
                }
                Some(_) => {
                    let word = self.word();
                    let is_descriptor =
                        self.chars.peek() == Some(&'>') && word.as_deref() == Some("2");
                    words.extend(word.filter(|_| !is_descriptor));
                }
            }
        }
    }

    /// Reads one word. Returns `None` if there is only a line continuation.
    fn word(&mut self) -> Option<String> {
        let mut word: Option<String> = None;
        let mut is_quoted = false;
        while let Some(c) = self.chars.next_if(|c| is_quoted || !" \t\n;|&()<>".contains(*c)) {
            let text = match c {
                '\\' => match self.chars.next() {
                    Some('\n') | None => continue,
                    Some(escaped) => escaped.to_string(),
                },
                '"' => {
                    is_quoted = !is_quoted;
                    String::new()
                }
                '\'' if !is_quoted => self.until('\''),
                '$' => {
                    self.expansion();
                    "1".to_owned()
                }
                c => c.to_string(),
            };
            word.get_or_insert_default().push_str(&text);
        }
        word
    }

    fn expansion(&mut self) {
        match self.chars.next_if(|c| "({".contains(*c)) {
            Some('(') => self.list(true),
            Some(_) => drop(self.until('}')),
            None => while self.chars.next_if(|c| c.is_alphanumeric() || *c == '_').is_some() {},
        }
    }

    fn skip(&mut self, set: &str) -> String {
        std::iter::from_fn(|| self.chars.next_if(|c| set.contains(*c))).collect()
    }

    fn until(&mut self, end: char) -> String {
        self.chars.by_ref().take_while(|c| *c != end).collect()
    }
}

#[test]
fn commands_are_split_as_a_shell_splits_them() {
    let script = "a 'b c' \"d $E\" '' \\\n  f 2>&1 > out | g # it's h\n\
                  i=$(j k) && l <<EOF\nit's text\nEOF\nm";
    let found: Vec<_> = commands(script).iter().map(|words| words.join(",")).collect();
    assert_eq!(found, ["a,b c,d 1,,f", "g", "j,k", "i=1", "l", "m"]);
}

#[test]
fn only_commands_of_shell_blocks_are_scripts() {
    let page = "```console\n$ a \\\n  b\noutput\n```\ntext\n```yaml\nc: d\n```\n```sh\ne\n```\n";
    assert_eq!(scripts(page), ["a \\\nb\n", "e\n"]);
}
