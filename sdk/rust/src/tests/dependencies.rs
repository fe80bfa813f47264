//! The packages that the SDK needs without its test kit.

use std::collections::BTreeSet;
use std::process::Command;

#[test]
fn sdk_without_the_test_kit_builds_no_server_code() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--package", "dtask", "--no-default-features"])
        .args(["--edges", "normal,build", "--prefix", "none"])
        .env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION")
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    let packages: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
    assert!(packages.contains("dtask-worker"), "{packages:?}");
    for name in [
        "axum",
        "dtask-server",
        "libsqlite3-sys",
        "protobuf",
        "raft",
        "rcgen",
        "sqlx",
        "url",
        "x509-cert",
    ] {
        assert!(!packages.contains(name), "the SDK depends on {name}");
    }
}
