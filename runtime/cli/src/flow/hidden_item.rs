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
//! The result only causes a warning, so this reads no more of the shell's grammar than it needs.

use std::path::Path;

use dtask_client::platform::relatives::parent_arguments;

use super::key::read_script;

/// These words can come before a command.
const KEYWORDS: [&str; 8] = ["do", "then", "else", "elif", "if", "{", "(", "!"];
/// These commands keep their arguments to themselves, unless their output is redirected.
const HARMLESS: [&str; 7] = ["echo", "printf", "[", "[[", "test", "case", "sleep"];

/// Whether the calling script has such a step with this name.
pub(super) fn is_hidden_from(step: &str) -> bool {
    let arguments = parent_arguments();
    let inline = arguments.iter().position(|it| it.starts_with('-') && it.ends_with('c'));
    match inline {
        Some(flag) => arguments.get(flag + 1).is_some_and(|script| hides_item(script, step)),
        None => (arguments.iter().find_map(|it| read_script(Path::new(it))))
            .is_some_and(|script| hides_item(&script, step)),
    }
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
        let words = command.split_whitespace().skip_while(|it| KEYWORDS.contains(it));
        let words = Vec::from_iter(words.map(|it| it.trim_matches(['"', '\''])));
        let after = |word| words.iter().position(|it| *it == word).map(|at| &words[at + 1..]);
        let first = words.first().copied().unwrap_or_default();
        function = first.strip_suffix("()").or(function.filter(|_| first != "}"));
        let is_step = after("flow").and_then(<[_]>::split_first).is_some_and(|(call, rest)| {
            *call == "step" && rest.iter().take_while(|it| **it != "--").any(|it| *it == step)
        });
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
}
