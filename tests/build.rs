//! Compiles the test handler `dtask-effect`. It is not a binary of this package, because Cargo does
//! not build the binaries of a dependency.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=shim/effect.c");
    let directory = PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    let mut compiler = Command::new("cc");
    compiler.args(["-O1", "shim/effect.c", "-o"]).arg(directory.join("dtask-effect"));
    assert!(compiler.status().expect("cannot start `cc`").success(), "cannot compile effect.c");
}
