//! Reads the calling script, to find a step in a loop that gets its item through a file or a
//! database. All calls of such a step look the same, so a replay cannot notice a changed list:
//!
//! ```sh
//! for invoice in $(unpaid); do
//!   echo "$invoice" > current
//!   dtask flow step pay -- ./pay-current.sh
//! done
//! ```
//!
//! It also finds a `flow loop` that reads a list which each replay writes again, so that the loop's
//! state points at another item.
//!
//! The result only causes a warning, so this reads no more of the shell's grammar than it needs.

use std::ffi::OsString;
use std::path::Path;

use dtask_client::platform::relatives::parent_arguments;

use super::key::read_script;

/// These words can come before a command.
const KEYWORDS: [&str; 8] = ["do", "then", "else", "elif", "if", "{", "(", "!"];
/// These commands keep their arguments to themselves, unless their output is redirected.
const HARMLESS: [&str; 7] = ["echo", "printf", "[", "[[", "test", "case", "sleep"];

/// Whether the calling script has such a step with this name.
pub(super) fn is_hidden_from(step: &str) -> bool {
    calling_script().is_some_and(|script| hides_item(&script, step))
}

/// A file that the calling script writes outside a step before this loop, and that the loop's
/// command or its script names.
pub(super) fn list_of(name: &str, command: &[OsString]) -> Option<String> {
    let body = command.iter().take(2).filter_map(|word| read_script(Path::new(word)));
    rewritten_list(&calling_script()?, name, &String::from_iter(body)).map(str::to_owned)
}

/// Both findings for the call with this name in a given script, for the fuzz targets.
pub fn scan_script<'a>(script: &'a str, name: &str) -> (bool, Option<&'a str>) {
    (hides_item(script, name), rewritten_list(script, name, ""))
}

fn calling_script() -> Option<String> {
    let arguments = parent_arguments();
    match arguments.iter().position(|it| it.starts_with('-') && it.ends_with('c')) {
        Some(flag) => arguments.get(flag + 1).cloned(),
        None => arguments.iter().find_map(|it| read_script(Path::new(it))),
    }
}

fn rewritten_list<'a>(script: &'a str, name: &str, body: &str) -> Option<&'a str> {
    let mut files = Vec::<&str>::new();
    for command in commands(script) {
        let words = words(command);
        if is_call(&words, "loop", name) {
            return files.into_iter().find(|file| names(command, file) || names(body, file));
        }
        // A replay gives a step's output again, and `echo` repeats its constant arguments.
        let is_constant = words.first().is_some_and(|it| HARMLESS.contains(it) || *it == ":");
        if !words.contains(&"flow") && (!is_constant || command.contains("$(")) {
            files.extend(output_file(command));
        }
    }
    None
}

/// The target of a command's `>`, unless that appends, or redirects standard error or to a device.
fn output_file(command: &str) -> Option<&str> {
    command.match_indices('>').find_map(|(at, _)| {
        let (before, after) = (&command[..at], &command[at + 1..]);
        let file = after.split_whitespace().next()?.trim_matches(['"', '\'']);
        let is_other = before.ends_with('>')
            || before.ends_with(" 2")
            || file.starts_with(['>', '&'])
            || file.starts_with("/dev/");
        (!is_other).then_some(file)
    })
}

/// Whether the text has the last part of a file's path as a word.
fn names(text: &str, file: &str) -> bool {
    let parts = |text| str::split(text, |c: char| !c.is_alphanumeric() && !"._-".contains(c));
    let last = parts(file).rfind(|it| !it.is_empty());
    last.is_some_and(|last| parts(text).any(|it| it == last))
}

/// The words of a command, without quotes and the keywords before it.
fn words(command: &str) -> Vec<&str> {
    let words = command.split_whitespace().skip_while(|it| KEYWORDS.contains(it));
    words.map(|it| it.trim_matches(['"', '\''])).collect()
}

/// Whether the command is this subcommand of `dtask flow`, with this name.
fn is_call(words: &[&str], subcommand: &str, name: &str) -> bool {
    let mut call = words.iter().skip_while(|it| **it != "flow").skip(1);
    call.next() == Some(&subcommand) && call.take_while(|it| **it != "--").any(|it| *it == name)
}

#[derive(Default)]
struct Loop<'a> {
    /// The loop's own variables, and those that its body has assigned.
    items: Vec<&'a str>,
    /// A command outside a step has got an item.
    has_given: bool,
    /// A replay compares the directory and the exported variables, and an item is in those.
    is_compared: bool,
}

fn hides_item(script: &str, step: &str) -> bool {
    let mut loops = Vec::<Loop<'_>>::new();
    // The latest function that the script has defined, and the one that makes the call.
    let (mut function, mut wrapper) = (None, None);
    for command in commands(script) {
        let words = words(command);
        let after = |word| words.iter().position(|it| *it == word).map(|at| &words[at + 1..]);
        let first = words.first().copied().unwrap_or_default();
        function = first.strip_suffix("()").or(function.filter(|_| first != "}"));
        let is_step = is_call(&words, "step", step);
        wrapper = function.filter(|_| is_step).map(|name| (name, command)).or(wrapper);
        let inner = wrapper.filter(|(name, _)| *name == first).map(|(_, call)| call);
        let texts = || [command].into_iter().chain(inner);
        let mut items = loops.iter().flat_map(|it| &it.items);
        let has_item = items.any(|item| texts().any(|text| expands(text, item)));
        if first == "for" {
            loops.push(Loop { items: Vec::from_iter(words.get(1).copied()), ..Loop::default() });
        } else if after("while").or(after("until")).is_some() {
            loops.push(Loop { items: after("read").unwrap_or_default().into(), ..Loop::default() });
        } else if first == "done" {
            loops.pop();
        } else if is_step || inner.is_some() {
            // A replay compares standard input too.
            let is_compared = has_item || texts().any(|text| text.contains(['<', '|']));
            if !is_compared && loops.iter().any(|it| it.has_given && !it.is_compared) {
                return true;
            }
        } else if let Some(inner) = loops.last_mut().filter(|_| has_item && after("flow").is_none())
        {
            let is_redirected = command.replace(">&", "").contains('>');
            inner.is_compared |= ["cd", "export"].contains(&first);
            inner.has_given |= is_redirected || !(HARMLESS.contains(&first) || first.contains('='));
        }
        if let (Some((name, _)), Some(inner)) = (first.split_once('='), loops.last_mut()) {
            inner.items.push(name);
        }
    }
    false
}

/// Whether the command has `$name` or `${name`.
fn expands(command: &str, name: &str) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    command.split('$').skip(1).any(|rest| {
        let rest = rest.trim_start_matches(['{', '(']).strip_prefix(name);
        rest.is_some_and(|rest| !rest.starts_with(is_in_name))
    })
}

/// Splits a script at line ends, `;`, `&&` and `||` outside quotes, and drops its comments.
fn commands(script: &str) -> Vec<&str> {
    let (bytes, mut found) = (script.as_bytes(), Vec::new());
    let (mut start, mut at, mut quote) = (0, 0, None);
    while let Some(&byte) = bytes.get(at) {
        let separator = match (quote, byte) {
            (None | Some(b'"'), b'\\') => {
                at += 1;
                0
            }
            (None, b'"' | b'\'') | (Some(b'"'), b'"') | (Some(b'\''), b'\'') => {
                quote = quote.xor(Some(byte));
                0
            }
            (None, b'#') if at == start || bytes[at - 1].is_ascii_whitespace() => {
                script[at..].find('\n').unwrap_or(script.len() - at)
            }
            (None, b'\n' | b';') => 1,
            (None, b'&' | b'|') if bytes.get(at + 1) == Some(&byte) => 2,
            _ => 0,
        };
        if separator > 0 {
            found.push(&script[start..at]);
            start = at + separator;
        }
        at += separator.max(1);
    }
    found.push(&script[start..]);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_item_that_goes_around_the_step_is_hidden() {
        let pay = "dtask flow step pay -- ./pay.sh";
        for (script, is_hidden) in [
            (format!("for i in $(unpaid); do echo $i > cur; {pay}; done"), true),
            (
                format!(
                    "# it's due\nunpaid | while read -r id sum\ndo\n db select \"${{id}}\" && {pay}\ndone"
                ),
                true,
            ),
            (format!("for f in *; do\n n=$(basename $f)\n cp $n cur\n x=$({pay} $s)\ndone"), true),
            (format!("f() {{\n {pay}\n}}\nfor i in a b; do echo $i > cur; f; done"), true),
            (format!("f() {{ {pay} $i; }}; for i in a b; do echo $i > cur; f; done"), false),
            (format!("for i in a b; do echo $i >> log; {pay} \\\n \"$i\"; done"), false),
            (format!("for i in a b; do n=$(f $i); echo $i > log; {pay} $n; done"), false),
            (format!("for i in a b; do echo \"try $i\" >&2; {pay}; done"), false),
            (format!("for i in a b; do mkdir $i; cd $i; {pay}; done"), false),
            (format!("for i in a b; do echo $id > cur; {pay}; done"), false),
            (format!("for i in a b; do echo $i > cur; done; {pay}"), false),
            (format!("for i in a b; do dtask flow step a -- f $i; {pay}; done"), false),
            ("for é in a; do f $é; dtask flow step é -- pay; done \\".to_owned(), false),
        ] {
            assert_eq!(hides_item(&script, "pay"), is_hidden, "{script}");
        }
    }

    #[test]
    fn only_a_list_that_a_replay_can_change_is_reported() {
        let pay = "dtask flow loop pay --from 1 -- ./next.sh";
        for (script, body, list) in [
            (format!("unpaid > rows.txt; {pay} rows.txt"), "", Some("rows.txt")),
            (format!("unpaid 2>err >\"$d/rows\"\n{pay}"), "sed -n 1p $d/rows", Some("$d/rows")),
            (format!("echo \"$(unpaid)\" > $LIST; {pay} \"${{LIST}}\""), "", Some("$LIST")),
            (format!("dtask flow step list -- unpaid > rows; {pay} rows"), "", None),
            (format!("printf 'a\\nb' > rows; {pay} rows"), "", None),
            (format!("date >> log; date >&2; f >/dev/null; {pay} log null 2"), "", None),
            (format!("unpaid > rows; {pay}"), "cat arrows", None),
            (format!("{pay} rows; unpaid > rows"), "", None),
        ] {
            assert_eq!(rewritten_list(&script, "pay", body), list, "{script}");
        }
    }
}
