//! The `.crate` files of the Rust SDK, the binaries and their libraries.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf, absolute};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::isolated;
use crate::command::{cargo, check, command, output};
use crate::package::{Job, VERSION};

const CRATES: &[&str] = &[
    "dtask",
    "dtask-bench",
    "dtask-bin",
    "dtask-cli",
    "dtask-client",
    "dtask-core",
    "dtask-explain",
    "dtask-history",
    "dtask-proto",
    "dtask-server",
    "dtask-worker",
];

/// Directories that a build reads besides `src`: the crate, its path there, and the original.
const ASSETS: &[(&str, &str, &str)] = &[
    ("dtask-proto", "dtask", "proto/dtask"),
    ("dtask-history", "migrations", "migrations"),
    ("dtask-server", "web", "runtime/web"),
];

/// Shared by the three builds of `check_installed`, and kept for the next run.
const TARGET: &str = "target/package-check";

/// Builds the `.crate` files.
pub(crate) fn build(job: &Job) -> Result<()> {
    for file in package(job)? {
        fs::copy(&file, job.out.join(file.file_name().context("a crate has no file name")?))?;
    }
    Ok(())
}

/// Checks, without compiling, that the crates contain their assets and that their dependencies
/// resolve without the checkout.
pub(super) fn check_contents(job: &Job) -> Result<()> {
    let project = unpack(&package(job)?, &job.work.join("crate-contents"))?;
    for (name, inside, original) in ASSETS {
        // `schema.d.ts` is generated and ignored by git.
        let mut diff = command("diff", &["-r", "-q", "-x", "schema.d.ts", original]);
        diff.arg(project.join(format!("{name}-{VERSION}/{inside}")));
        check(diff)?;
    }
    let mut tree = cargo(&["tree", "--quiet", "--workspace", "--depth=0"]);
    tree.current_dir(project);
    check(tree)
}

/// Builds the crates, `cargo install --git` and a git dependency, and runs a task with each.
pub(super) fn check_installed(job: &Job, url: &str) -> Result<()> {
    let built = absolute(TARGET)?.join("debug");
    let files: Vec<_> = CRATES.iter().map(|name| job.out.join(file_name(name))).collect();
    let project = unpack(&files, &job.work.join("crate-user"))?;
    check(unoptimized(&project, &["build", "--package=shop", "--package=dtask-bin"])?)?;
    run_task(&built.join("dtask"), &built.join("shop"), &project)?;

    let project = job.work.join("git-user");
    create_project(&project, &format!("{{ git = {url:?} }}"), "[workspace]\n")?;
    let install = ["install", "--debug", "--locked", "--root=.", "--git", url, "dtask-bin"];
    check(unoptimized(&project, &install)?)?;
    check(unoptimized(&project, &["build"])?)?;
    run_task(&project.join("bin/dtask"), &built.join("shop"), &project)
}

/// Runs `cargo package` and returns the files.
fn package(job: &Job) -> Result<Vec<PathBuf>> {
    let target = job.work.join("cargo-package");
    // To verify a crate or write its lock file, Cargo would look for the others in a registry.
    let mut package = cargo(&["package", "--no-verify", "--exclude-lockfile", "--allow-dirty"]);
    package.args(["--quiet", "--no-metadata", "--target-dir"]).arg(&target);
    package.args(CRATES.iter().map(|name| format!("--package={name}")));
    check(package)?;
    Ok(CRATES.iter().map(|name| target.join("package").join(file_name(name))).collect())
}

fn file_name(name: &str) -> String {
    format!("{name}-{VERSION}.crate")
}

/// Creates a workspace in which the unpacked crates take the place of a registry.
fn unpack(files: &[PathBuf], project: &Path) -> Result<PathBuf> {
    let mut rest = format!("[workspace]\nmembers = [\"dtask-bin-{VERSION}\"]\n[patch.crates-io]\n");
    for name in CRATES.iter().filter(|name| **name != "dtask-bin") {
        rest += &format!("{name} = {{ path = \"{name}-{VERSION}\" }}\n");
    }
    create_project(project, &format!("\"={VERSION}\""), &rest)?;
    for file in files {
        let mut tar = command("tar", &["-xzf"]);
        tar.arg(file).current_dir(project);
        check(tar)?;
    }
    Ok(project.to_owned())
}

/// Creates a package with the quickstart program of the SDK's README.
fn create_project(project: &Path, dependency: &str, rest: &str) -> Result<()> {
    let manifest = format!(
        "[package]\nname = \"shop\"\nedition = \"2024\"\n\
         [dependencies]\ndtask = {dependency}\n\
         serde = {{ version = \"1\", features = [\"derive\"] }}\n\
         tokio = {{ version = \"1\", features = [\"macros\", \"rt-multi-thread\"] }}\n{rest}"
    );
    fs::create_dir_all(project.join("src"))?;
    fs::write(project.join("Cargo.toml"), manifest)?;
    fs::copy("sdk/rust/examples/shop.rs", project.join("src/main.rs"))?;
    // With the same versions, the builds share their compiled dependencies.
    fs::copy("Cargo.lock", project.join("Cargo.lock"))?;
    Ok(())
}

/// Builds a Cargo command that compiles as little as possible.
fn unoptimized(project: &Path, arguments: &[&str]) -> Result<Command> {
    let mut build = cargo(arguments);
    build.current_dir(project).env("CARGO_TARGET_DIR", absolute(TARGET)?);
    build.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    // This compiles the code that a release build has.
    build.env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false");
    if arguments.first() == Some(&"install") {
        // `cargo install --git` applies the workspace's profile, which optimizes some packages.
        let manifest = fs::read_to_string("Cargo.toml")?;
        for name in manifest.lines().filter_map(|line| line.strip_suffix(".opt-level = 1")) {
            build.arg(format!("--config=profile.dev.package.{name}.opt-level=0"));
        }
    }
    Ok(build)
}

/// A child process that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _already_exited = self.0.kill();
        let _status = self.0.wait();
    }
}

/// Starts a scheduler and a `shop` worker, and submits the quickstart's task.
fn run_task(dtask: &Path, shop: &Path, directory: &Path) -> Result<()> {
    let mut dev = isolated(dtask);
    dev.args(["dev", "--workers=0", "--grpc=127.0.0.1:0", "--http=127.0.0.1:0", "--dir"]);
    let mut scheduler = Running(dev.arg(directory.join("data")).stdout(Stdio::piped()).spawn()?);
    let mut lines = BufReader::new(scheduler.0.stdout.take().context("no stdout")?).lines();
    let server = lines
        .by_ref()
        .map_while(Result::ok)
        .find_map(|line| Some(line.split_once(" gRPC ")?.1.trim().to_owned()))
        .context("`dtask dev` exited without printing its gRPC address")?;
    let _worker = Running(isolated(shop).arg("work").env("DTASK_SERVER", &server).spawn()?);
    let mut submit = isolated(Path::new("timeout"));
    submit.arg("60").arg(shop).env("DTASK_SERVER", &server);
    let printed = output(submit)?;
    ensure!(printed.lines().any(|line| line == "a.png at 400"), "unexpected output: {printed}");
    Ok(())
}
