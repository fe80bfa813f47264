//! The arrows between the parts, read from the sources and from `cargo tree`.

use std::process::Command;

use dtask_tests::{files, root, text};

/// The floors of a house, from the ground up: a room, and the rooms that it names. Each stands above
/// all that it names. Everyone may name the ground.
struct House {
    folders: &'static [&'static str],
    /// How its code names its rooms.
    prefixes: &'static [&'static str],
    ground: &'static [&'static str],
    rooms: &'static [(&'static str, &'static [&'static str])],
}

const CORE: House = House {
    folders: &["core/src"],
    prefixes: &["crate::"],
    ground: &[
        "id",
        "time",
        "limits",
        "rng",
        "machine",
        "member",
        "namespace",
        "pass",
        "stored_text",
    ],
    rooms: &[
        ("cursor", &[]),
        ("tail", &[]),
        ("spec", &["cursor"]),
        ("frame", &["spec"]),
        ("consensus", &["cursor"]),
        ("log", &["consensus", "cursor"]),
        ("wire", &["consensus", "frame", "spec"]),
        ("worker", &["frame", "spec", "tail"]),
        ("client", &[]),
        ("state", &["cursor", "frame", "spec"]),
        ("ask", &["consensus", "spec", "state"]),
        ("effect", &["ask", "consensus", "frame", "log", "state"]),
        ("leader", &["ask", "cursor", "effect", "frame", "spec", "state", "tail"]),
        ("node", &["ask", "consensus", "effect", "frame", "leader", "log", "state"]),
    ],
};

const STATE: House = House {
    folders: &["core/src/state"],
    prefixes: &["crate::state::"],
    ground: &["view"],
    rooms: &[
        ("rows", &[]),
        ("command", &["rows"]),
        ("index", &["rows"]),
        ("outbox", &["index", "rows"]),
        ("digest", &["index", "outbox", "rows"]),
        ("read", &["index", "rows"]),
        ("weights", &["index", "rows"]),
        ("apply", &["command", "digest", "index", "outbox", "rows"]),
        ("audit", &["digest", "index", "outbox", "rows"]),
        ("snapshot", &["digest", "index", "outbox", "rows"]),
        ("level", &["apply", "command", "snapshot"]),
        ("reborn", &["command"]),
    ],
};

const RUNTIME: House = House {
    folders: &["runtime/src", "runtime/process/src"],
    prefixes: &["crate::", "dtask_runtime::"],
    ground: &[
        "address",
        "api",
        "cause",
        "clock",
        "door",
        "files",
        "percent",
        "platform",
        "this_thread",
    ],
    rooms: &[
        ("ports", &[]),
        ("room", &[]),
        ("net", &["room"]),
        ("host", &["net", "ports"]),
        ("log_store", &["ports"]),
        ("history", &["host", "ports"]),
        ("calls", &["host", "net", "ports"]),
        ("grpc", &["calls", "host", "net", "room"]),
        ("http", &["calls", "net", "room"]),
        (
            "serve",
            &["calls", "grpc", "history", "host", "http", "log_store", "net", "ports", "room"],
        ),
        ("work", &["net"]),
        ("dev", &["net", "serve", "work"]),
        ("bench", &["history", "net"]),
        ("client", &["net"]),
    ],
};

#[test]
fn rooms_name_only_what_stands_below_them() {
    let wrong: Vec<_> = [CORE, STATE, RUNTIME].iter().flat_map(arrows_against).collect();
    assert!(wrong.is_empty(), "arrows against the map:\n{}", wrong.join("\n"));
}

/// Arrows that a house's plan lacks, and those that only the plan has.
fn arrows_against(house: &House) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut below: Vec<&str> = house.ground.to_vec();
    let mut unused = Vec::new();
    for (room, named) in house.rooms {
        for upward in named.iter().filter(|other| !below.contains(other)) {
            wrong.push(format!("{}: {room} stands below {upward}", house.folders[0]));
        }
        below.push(room);
        unused.extend(named.iter().map(|other| (*room, *other)));
    }
    let inside = |folder| files(folder, "rs").into_iter().map(move |path| (folder, path));
    for (folder, path) in house.folders.iter().copied().flat_map(inside) {
        let (name, source) = text(&path);
        let place = name.trim_start_matches(folder).trim_start_matches('/');
        let room = place.split('/').next().unwrap_or_default().trim_end_matches(".rs");
        if place.contains("tests") || ["lib", "mod"].contains(&room) {
            continue;
        }
        let named = match house.rooms.iter().find(|(one, _)| *one == room) {
            Some((_, named)) => *named,
            None if house.ground.contains(&room) => &[],
            None => {
                wrong.push(format!("{name} is in no room"));
                continue;
            }
        };
        for (line, path) in house.prefixes.iter().flat_map(|prefix| paths(&source, prefix)) {
            let other = path.split("::").next().unwrap_or_default();
            unused.retain(|arrow| *arrow != (room, other));
            let is_room = house.rooms.iter().any(|(one, _)| *one == other);
            if is_room && other != room && !named.contains(&other) {
                wrong.push(format!("{name}:{line} names {other}"));
            }
        }
    }
    wrong.extend(unused.iter().map(|(room, other)| format!("{room} does not name {other}")));
    wrong
}

#[test]
fn only_consensus_names_raft_and_only_wire_names_the_schema() {
    let mut wrong = Vec::new();
    for path in files("core/src", "rs") {
        let (name, source) = text(&path);
        for (line, row) in code_lines(&source) {
            let raft = ["raft::", "protobuf::"].iter().any(|word| {
                row.match_indices(word).any(|(at, _)| {
                    row[..at].chars().next_back().is_none_or(|before| !is_path_part(before))
                })
            });
            if raft && !name.starts_with("core/src/consensus/") {
                wrong.push(format!("{name}:{line} names raft: {row}"));
            }
            if row.contains("dtask_proto") && !name.starts_with("core/src/wire/") {
                wrong.push(format!("{name}:{line} names the wire: {row}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn core_knows_no_runtime() {
    let closure = tree(&["--package", "dtask-core", "--edges", "normal"]);
    for banned in ["tokio", "tonic", "hyper", "sqlx", "mio", "axum", "madsim"] {
        let found = closure.lines().any(|line| line.split(' ').next() == Some(banned));
        assert!(!found, "dtask-core depends on {banned}");
    }
}

#[test]
fn no_madsim_crate_in_a_production_build() {
    let closure = tree(&["--package", "dtask-bin", "--edges", "normal"]);
    let found: Vec<_> = closure.lines().filter(|line| line.starts_with("madsim")).collect();
    assert!(found.is_empty(), "the program depends on {found:?}");
}

#[test]
fn core_forbids_unsafe_code_and_std() {
    let (_, source) = text(&root().join("core/src/lib.rs"));
    assert!(source.contains("#![no_std]"));
    assert!(source.contains("#![forbid(unsafe_code)]"));
}

fn tree(words: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--prefix", "none", "--format", "{p}"])
        .args(words)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The lines of a file that are code outside its tests, numbered from 1.
fn code_lines(source: &str) -> impl Iterator<Item = (usize, &str)> {
    source
        .lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line.trim()))
        .take_while(|(_, line)| !line.starts_with("mod tests {"))
        .filter(|(_, line)| !line.starts_with("//"))
}

/// Every path behind `prefix` in a file's code, those of a group (`crate::{…}`) one by one.
fn paths<'a>(source: &'a str, prefix: &str) -> Vec<(usize, &'a str)> {
    let mut found = Vec::new();
    let mut in_group = false;
    for (line, row) in code_lines(source) {
        let mut groups = if in_group { vec![row] } else { Vec::new() };
        for (at, _) in row.match_indices(prefix) {
            let path = &row[at + prefix.len()..];
            match path.strip_prefix('{') {
                Some(group) => groups.push(group),
                None => found.push((line, path_at(path))),
            }
        }
        for group in groups {
            let end = group.find("};");
            in_group = end.is_none();
            let names = group[..end.unwrap_or(group.len())].split([',', '{', '}']);
            found.extend(names.map(|name| (line, path_at(name.trim()))));
        }
    }
    found
}

/// The path with which a text begins.
fn path_at(text: &str) -> &str {
    &text[..text.find(|c: char| !is_path_part(c)).unwrap_or(text.len())]
}

fn is_path_part(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}
