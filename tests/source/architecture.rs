//! Checks the dependencies between modules and crates, using the sources and `cargo tree`.

use std::process::Command;

use dtask_tests::{files, root, text};

/// The allowed imports between the modules of one folder.
struct Layers {
    folder: &'static str,
    /// The path with which its code imports a sibling module.
    prefix: &'static str,
    /// The modules that every other one may import.
    base: &'static [&'static str],
    /// The other modules from the bottom up, each with the earlier ones that it imports.
    modules: &'static [(&'static str, &'static [&'static str])],
}

const CORE: Layers = Layers {
    folder: "core/src",
    prefix: "crate::",
    base: &[
        "cause",
        "change_list",
        "fair_queue",
        "id",
        "invariant",
        "time",
        "limits",
        "rng",
        "machine",
        "member",
        "namespace",
        "grant",
        "seeded_bugs",
        "stored_text",
    ],
    modules: &[
        ("cursor", &[]),
        ("tail", &[]),
        ("spec", &["cursor"]),
        ("frame", &["spec"]),
        ("consensus", &["cursor"]),
        ("log", &["consensus", "cursor"]),
        ("worker", &["frame", "spec", "tail"]),
        ("client", &[]),
        ("state", &["cursor", "frame", "spec"]),
        ("wire", &["consensus", "frame", "spec", "state"]),
        ("api", &["consensus", "spec", "state"]),
        ("effect", &["api", "consensus", "frame", "log", "spec", "state"]),
        ("leader", &["api", "cursor", "effect", "frame", "spec", "state", "tail"]),
        ("node", &["api", "consensus", "effect", "frame", "leader", "log", "spec", "state"]),
    ],
};

/// A feature's functions can be called only through an import, so this lists every call between
/// features, and every part of the kernel that calls one.
const STATE: Layers = Layers {
    folder: "core/src/state",
    prefix: "crate::state::",
    base: &["changes", "entry_profiles", "outcome", "view"],
    modules: &[
        // The formats and the tables.
        ("rows", &[]),
        ("command", &["rows"]),
        ("digest", &["rows"]),
        ("index", &["digest", "rows"]),
        ("outbox", &["index", "rows"]),
        ("tables", &["digest", "index", "outbox", "rows"]),
        ("quota", &["index", "rows", "tables"]),
        // The features.
        ("calendars", &[]),
        ("workflows", &["rows", "tables"]),
        ("notifications", &["rows"]),
        ("hooks", &["notifications", "rows"]),
        ("durable", &["command", "notifications", "rows", "tables"]),
        ("keys", &["digest", "durable", "index", "rows", "tables"]),
        (
            "schedules",
            &[
                "calendars",
                "digest",
                "durable",
                "keys",
                "notifications",
                "rows",
                "tables",
                "workflows",
            ],
        ),
        ("access", &["calendars", "rows", "workflows"]),
        // The rules of old levels. Any module asks for them through `State::rules`.
        ("replay", &["command", "index", "rows"]),
        // The parts of the kernel that call features.
        ("read", &["durable", "index", "keys", "rows", "workflows"]),
        (
            "apply",
            &[
                "access",
                "calendars",
                "command",
                "digest",
                "durable",
                "hooks",
                "index",
                "keys",
                "notifications",
                "outbox",
                "replay",
                "rows",
                "schedules",
                "tables",
                "workflows",
            ],
        ),
        ("consistency", &["digest", "durable", "index", "keys", "rows", "tables"]),
        ("snapshot", &["digest", "index", "keys", "outbox", "replay", "rows", "tables"]),
        ("level", &["command", "snapshot"]),
        (
            "restore",
            &[
                "access",
                "command",
                "durable",
                "index",
                "keys",
                "outbox",
                "rows",
                "schedules",
                "workflows",
            ],
        ),
    ],
};

const CLIENT: Layers = Layers {
    folder: "runtime/client/src",
    prefix: "crate::",
    base: &["address", "api", "cause", "platform", "text", "this_thread"],
    modules: &[
        ("admin_socket", &[]),
        ("clock", &[]),
        ("open_files", &[]),
        ("credentials", &[]),
        ("net", &["admin_socket", "credentials"]),
        ("error", &["net"]),
        ("pool", &["net"]),
        ("client", &["error", "net", "pool"]),
    ],
};

const SERVER: Layers = Layers {
    folder: "runtime/server/src",
    prefix: "crate::",
    base: &["convert", "operations", "threads"],
    modules: &[
        ("edge", &[]),
        ("ports", &[]),
        ("host", &["edge", "ports"]),
        ("storage", &["ports"]),
        ("history", &["host", "ports"]),
        ("service", &["edge", "host"]),
        ("grpc", &["edge", "host", "service"]),
        ("http", &["edge", "service"]),
        ("serve", &["edge", "grpc", "history", "host", "http", "ports", "service", "storage"]),
        ("dev", &["serve"]),
    ],
};

#[test]
fn modules_import_only_from_lower_layers() {
    let errors: Vec<_> = [CORE, STATE, CLIENT, SERVER].iter().flat_map(layer_errors).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

/// Lists the imports that the table does not allow, and the allowed ones that no file uses.
fn layer_errors(layers: &Layers) -> Vec<String> {
    let mut errors = Vec::new();
    let mut below: Vec<&str> = layers.base.to_vec();
    let mut unused = Vec::new();
    for (module, imports) in layers.modules {
        for upward in imports.iter().filter(|other| !below.contains(other)) {
            errors.push(format!("{}: {module} is listed before {upward}", layers.folder));
        }
        below.push(module);
        unused.extend(imports.iter().map(|other| (*module, *other)));
    }
    for path in files(layers.folder, "rs") {
        let (name, source) = text(&path);
        let relative = name.trim_start_matches(layers.folder).trim_start_matches('/');
        let module = relative.split('/').next().unwrap_or_default().trim_end_matches(".rs");
        if relative.contains("tests") || ["lib", "mod"].contains(&module) {
            continue;
        }
        let allowed = match layers.modules.iter().find(|(listed, _)| *listed == module) {
            Some((_, imports)) => *imports,
            None if layers.base.contains(&module) => &[],
            None => {
                errors.push(format!("{name} is in no listed module"));
                continue;
            }
        };
        for (line, path) in paths(&source, layers.prefix) {
            let other = path.split("::").next().unwrap_or_default();
            unused.retain(|import| *import != (module, other));
            let is_listed = layers.modules.iter().any(|(listed, _)| *listed == other);
            if is_listed && other != module && !allowed.contains(&other) {
                errors.push(format!("{name}:{line} imports {other}"));
            }
        }
    }
    errors.extend(unused.iter().map(|(module, other)| format!("{module} does not import {other}")));
    errors
}

#[test]
fn only_consensus_uses_raft_and_only_wire_uses_protobuf_types() {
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
                wrong.push(format!("{name}:{line} uses raft-rs: {row}"));
            }
            if row.contains("dtask_proto") && !name.starts_with("core/src/wire/") {
                wrong.push(format!("{name}:{line} uses a protobuf type: {row}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn core_depends_on_no_runtime_crate() {
    let closure = tree(&["--package", "dtask-core", "--edges", "normal"]);
    for banned in ["tokio", "tonic", "hyper", "sqlx", "mio", "axum", "madsim"] {
        let found = closure.lines().any(|line| line.split(' ').next() == Some(banned));
        assert!(!found, "dtask-core depends on {banned}");
    }
}

#[test]
fn bench_does_not_depend_on_the_server() {
    let closure = tree(&["--package", "dtask-bench", "--edges", "normal"]);
    assert!(!closure.contains("dtask-server"), "the benchmark must use only the public API");
}

#[test]
fn no_madsim_crate_in_a_production_build() {
    let closure = tree(&["--package", "dtask-bin", "--edges", "normal"]);
    let found: Vec<_> = closure.lines().filter(|line| line.starts_with("madsim")).collect();
    assert!(found.is_empty(), "the binary depends on {found:?}");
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

/// Every path that follows `prefix` in a file's code, including each one in `crate::{…}`.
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

/// The Rust path at the start of `text`.
fn path_at(text: &str) -> &str {
    &text[..text.find(|c: char| !is_path_part(c)).unwrap_or(text.len())]
}

fn is_path_part(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}
