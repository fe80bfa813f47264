//! Builds the binary of the packages, with link-time and profile-guided optimization.
//!
//! An instrumented build runs a short load and counts its branches. The final build uses the counts.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::{files_in, target_directory, text};
use crate::command::{cargo, check, command};

/// The `dtask bench` options of the training loads: batches, concurrent and single submits.
const LOADS: [&str; 4] = [
    "--tasks 100000 --clients 64 --batch 100",
    "--tasks 20000 --clients 8 --batch 1000 --random-ids",
    "--tasks 20000 --clients 256",
    "--tasks 1500 --clients 1",
];

/// Returns the path of the finished binary. `work` is a scratch directory.
pub(super) fn build(work: &Path) -> Result<PathBuf> {
    let host = text(&mut command("rustc", &["--print", "host-tuple"]))?.trim().to_owned();
    let Some(profdata) = llvm_profdata(&host)? else {
        eprintln!(
            "warning: building without profile-guided optimization, because there is no \
             llvm-profdata of rustc's LLVM version; run `rustup component add llvm-tools`"
        );
        return compile(&host, "");
    };
    let (counts, profile) = (work.join("counts"), work.join("dtask.profdata"));
    let instrumented = compile(&host, "-Cprofile-generate")?;
    train(&instrumented, &work.join("cluster"), &counts)?;
    let mut merge = Command::new(profdata);
    merge.args(["merge", "-o"]).arg(&profile).args(files_in(&counts)?);
    check(merge)?;
    compile(&host, &format!("-Cprofile-use={}", profile.display()))
}

/// Finds `llvm-profdata` in the toolchain or on `PATH`. Other major versions have another format.
fn llvm_profdata(host: &str) -> Result<Option<PathBuf>> {
    let major = |text: &str| {
        let (_, version) = text.split_once("LLVM version")?;
        Some(version.trim_start_matches([':', ' ']).split('.').next()?.to_owned())
    };
    let wanted = major(&text(&mut command("rustc", &["-vV"]))?);
    let sysroot = text(&mut command("rustc", &["--print", "sysroot"]))?;
    let own = Path::new(sysroot.trim()).join(format!("lib/rustlib/{host}/bin/llvm-profdata"));
    Ok([own, "llvm-profdata".into()].into_iter().find(|program| {
        text(Command::new(program).args(["merge", "--version"]))
            .is_ok_and(|text| major(&text) == wanted)
    }))
}

/// Builds the profile `packaged`. Naming the target keeps `flag` away from build scripts.
fn compile(host: &str, flag: &str) -> Result<PathBuf> {
    let mut build = cargo(&["build", "--profile=packaged", "--locked", "--target", host]);
    build.args(["--package=dtask-bin", "--bin=dtask"]);
    build.env("CARGO_ENCODED_RUSTFLAGS", flag);
    check(build)?;
    Ok(target_directory().join(host).join("packaged/dtask"))
}

/// Runs the loads on 3 nodes and a worker. A process writes its counts only if it exits by itself,
/// which those of `dtask bench --local` do not.
fn train(dtask: &Path, data: &Path, counts: &Path) -> Result<()> {
    fs::create_dir(counts)?;
    let dtask = |arguments: &str| {
        let mut command = Command::new(dtask);
        // The user's own settings could name a real cluster.
        command.env_clear().env("LLVM_PROFILE_FILE", counts.join("%p.profraw"));
        command.args(arguments.split(' '));
        command
    };
    let mut nodes = dtask("dev --nodes 3 --workers 0 --http 127.0.0.1:0 --grpc 127.0.0.1:0 --dir");
    let mut nodes = Running(nodes.arg(data).stdout(Stdio::piped()).spawn()?);
    let lines = BufReader::new(nodes.0.stdout.take().context("no output")?).lines();
    let servers = lines.map_while(Result::ok).filter(|line| line.starts_with("  node "));
    let servers: Vec<String> =
        servers.filter_map(|line| Some(line.split_once(" gRPC ")?.1.to_owned())).take(3).collect();
    ensure!(servers.len() == 3, "the training cluster did not start");
    let server = format!("--server {}", servers.join(","));
    let _worker = Running(dtask(&format!("work {server} --noop bench --slots 4000")).spawn()?);
    LOADS.iter().try_for_each(|load| check(dtask(&format!("bench {server} {load}"))))
}

/// A process that is asked to stop when it is dropped.
struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        let asked = command("kill", &[&self.0.id().to_string()]).status();
        if let Err(error) = asked.map(drop).or_else(|_| self.0.kill()).and_then(|()| self.0.wait())
        {
            eprintln!("warning: cannot stop a training process: {error}");
        }
    }
}
