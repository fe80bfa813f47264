//! Checks that every id that the code or docs cite is defined in `docs/internals/protocol-rules.md`
//! or `docs/internals/invariants.md`, and that the code cites every id that is defined there.

use std::collections::BTreeSet;

use dtask_tests::{files, root, text};

/// The directories whose code may cite ids.
const FOLDERS: &[&str] = &["core", "runtime", "sim", "proto", "tests", "xtask", "fuzz/targets"];

#[test]
fn every_cited_id_has_an_entry() {
    let entries = entries();
    assert!(entries.len() > 80, "the documents have only {entries:?}");
    let mut wrong = Vec::new();
    for (name, source) in code().into_iter().chain(read("docs", "md")) {
        for (index, line) in source.lines().enumerate() {
            for id in ids(line) {
                if !entries.contains(id) {
                    wrong.push(format!("{name}:{} cites {id}", index + 1));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "cited and not described:\n{}", wrong.join("\n"));
}

#[test]
fn every_entry_is_cited() {
    let mut uncited = entries();
    for (_, source) in code() {
        for id in ids(&source) {
            uncited.remove(id);
        }
    }
    assert!(uncited.is_empty(), "no code cites {uncited:?}");
}

#[test]
fn every_invariant_has_its_checker() {
    let mut unchecked = entries();
    unchecked.retain(|id| is_invariant(id));
    for (_, source) in read("sim/src", "rs") {
        for id in ids(&source) {
            unchecked.remove(id);
        }
    }
    assert!(unchecked.is_empty(), "no checker in sim/ names {unchecked:?}");
}

/// The ids that begin a paragraph of the rules, or an item in the list of invariants.
fn entries() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (name, mark) in
        [("docs/internals/protocol-rules.md", "**"), ("docs/internals/invariants.md", "- **")]
    {
        let (_, document) = text(&root().join(name));
        for entry in document.lines().filter_map(|line| line.strip_prefix(mark)) {
            let id = entry.split(['*', ' ']).next().unwrap_or_default();
            if is_rule(id) || is_invariant(id) {
                assert!(found.insert(id.to_owned()), "{name} has {id} twice");
            }
        }
    }
    found
}

/// The ids in a piece of text.
fn ids(of: &str) -> impl Iterator<Item = &str> {
    of.split(|c: char| !c.is_ascii_alphanumeric() && c != '.')
        .map(|word| word.trim_matches('.'))
        .filter(|word| is_rule(word) || is_invariant(word))
}

/// Whether `word` is a rule id: `P`, a section number, a dot and a rule number.
fn is_rule(word: &str) -> bool {
    let numbers = word.strip_prefix('P').and_then(|rest| rest.split_once('.'));
    numbers.is_some_and(|(theme, rule)| is_number(theme) && is_number(rule))
}

/// Whether `word` is an invariant id: `S` (safety), `L` (liveness) or `B` (bound), and a number.
/// `S256` is the name of PKCE's hash method.
fn is_invariant(word: &str) -> bool {
    word != "S256" && word.strip_prefix(['S', 'L', 'B']).is_some_and(is_number)
}

fn is_number(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_digit())
}

fn code() -> Vec<(String, String)> {
    FOLDERS.iter().flat_map(|folder| read(folder, "rs")).collect()
}

fn read(folder: &str, suffix: &str) -> Vec<(String, String)> {
    files(folder, suffix).iter().map(|path| text(path)).collect()
}
