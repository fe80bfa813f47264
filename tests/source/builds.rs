//! Checks that `cargo run`, `cargo test` and `cargo xtask test` share one build of the product.

use std::collections::BTreeSet;
use std::process::Command;

use dtask_tests::{root, text};

/// Each crate that the binaries are built from, with the features that it has in a Cargo command.
/// Cargo combines the features of all selected packages, and in a test build also those of their
/// dev-dependencies.
fn crates(options: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p} with [{f}]"])
        .args(options)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    // The SDK is not part of the binaries.
    let lines = tree.lines().filter(|line| !line.starts_with("dtask v"));
    lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Checks that the tests with `options` reuse a build that has `base` and no dev-dependencies.
fn assert_reuses(base: &[&str], options: &[&str]) {
    let (run, test) = (crates(&[base, &["--edges", "no-dev"]].concat()), crates(options));
    assert!(run.iter().any(|line| line.starts_with("dtask-server ")), "{run:?}");
    let describe = |line: &String| {
        let name = line.split('[').next().unwrap_or_default();
        let other: Vec<_> = test.iter().filter(|it| it.starts_with(name)).collect();
        format!("{line} becomes {other:?}")
    };
    let rebuilt: Vec<_> = run.difference(&test).map(describe).collect();
    assert!(
        rebuilt.is_empty(),
        "the tests would compile these crates again, and all that depend on them; enable the \
         additional features in runtime/bin/Cargo.toml:\n{}",
        rebuilt.join("\n")
    );
}

#[test]
fn cargo_test_reuses_the_build_of_cargo_run() {
    assert_reuses(&[], &[]);
}

#[test]
fn xtask_reuses_the_build_of_cargo_run() {
    assert_reuses(&[], &["--workspace", "--features=dtask/opentelemetry-tests"]);
}

#[test]
fn rustdoc_and_clippy_check_the_same_crates() {
    let options = ["--workspace", "--features=dtask/opentelemetry-tests,dtask-core/criterion"];
    assert_reuses(&options, &options);
}

#[test]
fn tests_have_no_profile_of_their_own() {
    for file in ["Cargo.toml", ".cargo/config.toml"] {
        assert!(!text(&root().join(file)).1.contains("profile.test"), "{file} has a test profile");
    }
}
