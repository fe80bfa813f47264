//! Replays the committed fuzz inputs on stable Rust: the minimized corpora and one regression file
//! for each fixed bug. It also checks that targets, binaries and corpora match, so that none is
//! skipped.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dtask_core::rng::Rng;
use dtask_fuzz::{FuzzTarget, TARGETS};

/// The targets that exist only with the feature `edges`.
const EDGES: [&str; 14] = [
    "calendar_files",
    "certificate",
    "config",
    "durable_calls",
    "forecast",
    "http2",
    "import",
    "json",
    "postgres",
    "requests",
    "search",
    "sign_on",
    "small_parsers",
    "task_file",
];

/// Without `DTASK_LONG`, one in this many inputs of a corpus runs.
const SHORT_STRIDE: usize = 8;

fn is_long() -> bool {
    std::env::var_os("DTASK_LONG").is_some()
}

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in fuzz/").to_owned()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.expect("it can be listed").path()).collect();
    files.sort();
    files
}

/// The file names in a directory, without their extensions.
fn names(directory: &Path) -> BTreeSet<String> {
    let stem = |path: &PathBuf| path.file_stem().map(|name| name.to_string_lossy().into_owned());
    files(directory).iter().filter_map(stem).collect()
}

#[test]
fn committed_inputs_pass() {
    // One thread per target, because memory is measured per thread.
    std::thread::scope(|scope| {
        for target in TARGETS {
            scope.spawn(|| replay(target));
        }
    });
}

fn replay(target: &FuzzTarget) {
    let begun = Instant::now();
    let corpus = files(&fuzz().join("corpus").join(target.name));
    assert!(!corpus.is_empty(), "{} has no corpus", target.name);
    let found = files(&fuzz().join("regressions").join(target.name));
    // An input that once failed always runs.
    let stride = if is_long() { 1 } else { SHORT_STRIDE };
    let corpus = Vec::from_iter(corpus.into_iter().step_by(stride));
    for path in corpus.iter().chain(&found) {
        let input = fs::read(path).expect("it can be read");
        let run = std::panic::catch_unwind(|| (target.run)(&input));
        assert!(run.is_ok(), "{}: replay {}", target.name, path.display());
    }
    let (corpus, found) = (corpus.len(), found.len());
    println!("{:12} {corpus} + {found} inputs, {:?}", target.name, begun.elapsed());
}

#[test]
fn every_target_has_a_binary_and_every_directory_a_target() {
    let mut targets: BTreeSet<String> =
        TARGETS.iter().map(|target| target.name.to_owned()).collect();
    assert_eq!(targets.len(), TARGETS.len(), "names are unique");
    // Their files exist even if this build does not include them.
    for name in EDGES {
        assert_eq!(targets.insert(name.to_owned()), cfg!(not(feature = "edges")), "{name}");
    }
    assert_eq!(names(&fuzz().join("fuzz_targets")), targets);
    assert_eq!(names(&fuzz().join("corpus")), targets);
    assert!(names(&fuzz().join("regressions")).is_subset(&targets));
    assert!(names(&fuzz().join("dictionaries")).is_subset(&targets));
    let manifest = fs::read_to_string(fuzz().join("Cargo.toml")).expect("it can be read");
    for name in &targets {
        let line = format!("path = \"fuzz_targets/{name}.rs\"");
        assert!(manifest.contains(&line), "fuzz/Cargo.toml has no binary {name}");
        let source = fs::read_to_string(fuzz().join(format!("fuzz_targets/{name}.rs")));
        let called = format!("dtask_fuzz::run(\"{name}\", data)");
        assert!(source.expect("it can be read").contains(&called), "{name} runs another target");
    }
}

/// Random input gives long entry sequences, which a minimized corpus lacks.
#[test]
fn entries_made_of_noise_are_applied() {
    let seeds = if is_long() { 30_000 } else { 500 };
    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let input: Vec<u8> = (0..6_000).map(|_| rng.below(256) as u8).collect();
        assert!(
            std::panic::catch_unwind(|| dtask_fuzz::run("apply", &input)).is_ok(),
            "seed {seed}"
        );
    }
}
