//! Checks the source tree's conventions: no leftover markers, file length, module comments, names,
//! and references to documents.

use dtask_tests::{files, root, text};

const FOLDERS: &[&str] =
    &["core", "runtime", "sim", "proto", "sdk/rust", "tests", "xtask", "fuzz/targets"];

/// A longer file usually has more than one job.
const LINES_MAX: usize = 500;

#[test]
fn nothing_is_left_over() {
    let words = ["todo!(", "unimplemented!(", concat!("FIX", "ME"), concat!("XX", "X"), "#[ignore"];
    let mut wrong = Vec::new();
    for (name, source) in sources() {
        if name == "tests/source/tidy.rs" {
            continue;
        }
        for (index, line) in source.lines().enumerate() {
            if words.iter().any(|word| line.contains(word)) {
                wrong.push(format!("{name}:{} {}", index + 1, line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "left over:\n{}", wrong.join("\n"));
}

#[test]
fn no_file_is_too_long() {
    let long: Vec<_> = sources()
        .into_iter()
        .map(|(name, source)| (source.lines().count(), name))
        .filter(|(lines, _)| *lines > LINES_MAX)
        .collect();
    assert!(long.is_empty(), "over {LINES_MAX} lines: {long:?}");
}

#[test]
fn every_file_has_a_module_comment() {
    let silent: Vec<_> = sources()
        .into_iter()
        .filter(|(name, _)| !name.ends_with("/build.rs"))
        .filter(|(_, source)| !source.lines().take(4).any(|line| line.starts_with("//!")))
        .map(|(name, _)| name)
        .collect();
    assert!(silent.is_empty(), "without a first paragraph: {silent:?}");
}

#[test]
fn only_replay_and_the_formats_name_a_level_below_5() {
    let allowed = [
        "core/src/member.rs",
        "core/src/state/replay/",
        "core/src/state/rows/meta.rs",
        "core/src/state/snapshot/",
    ];
    let is_product = |name: &str| {
        ["core/", "runtime/", "sdk/"].iter().any(|it| name.starts_with(it))
            && !["tests/", "tests.rs", "fixture.rs"].iter().any(|it| name.contains(it))
    };
    let names_a_level = |source: &str| {
        let mut words = source.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.any(|word| ["LEVEL_1", "LEVEL_2", "LEVEL_3", "LEVEL_4"].contains(&word))
    };
    let wrong: Vec<_> = sources()
        .into_iter()
        .filter(|(name, source)| is_product(name) && names_a_level(source))
        .map(|(name, _)| name)
        .filter(|name| !allowed.iter().any(|it| name.starts_with(it)))
        .collect();
    assert!(wrong.is_empty(), "live code is at level 4 or above; see `state/replay`: {wrong:?}");
}

#[test]
fn core_uses_the_glossary() {
    let banned = ["Manager", "Helper", "Util"];
    let mut wrong = Vec::new();
    for path in files("core/src", "rs") {
        let (name, source) = text(&path);
        for (index, line) in source.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            let named = ["struct ", "enum ", "trait ", "type "].iter().any(|kind| {
                code.split_once(kind).is_some_and(|(_, rest)| {
                    let ident = rest.split(|c: char| !c.is_alphanumeric()).next();
                    ident.is_some_and(|ident| banned.iter().any(|word| ident.contains(word)))
                })
            });
            if named || (code.contains("fn get_") && !code.contains("fn get_mut(")) {
                wrong.push(format!("{name}:{} {}", index + 1, line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "names that CONTRIBUTING.md rules out:\n{}", wrong.join("\n"));
}

#[test]
fn documents_that_are_named_exist() {
    let mut wrong = Vec::new();
    for (name, source) in sources() {
        for (index, line) in source.lines().enumerate().filter(|(_, line)| line.contains(".md")) {
            let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c));
            for word in words.map(|word| word.trim_matches(['.', '/'])) {
                // A Markdown link belongs to the generated CLI reference, and is relative to it.
                let folder =
                    if line.contains(&format!("]({word})")) { "docs/reference" } else { "" };
                if word.ends_with(".md") && !root().join(folder).join(word).is_file() {
                    wrong.push(format!("{name}:{} names {word}", index + 1));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "not in the repository:\n{}", wrong.join("\n"));
}

fn sources() -> Vec<(String, String)> {
    FOLDERS.iter().flat_map(|folder| files(folder, "rs")).map(|path| text(&path)).collect()
}
