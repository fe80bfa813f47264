//! `cargo xtask package`: builds the files of a release, with checksums.
//!
//! The same binary and checkout always give the same bytes: archives have sorted entries, fixed
//! owners and modes, and the time of the last commit.

mod check;
mod contents;
mod deb;
mod elf;
mod image;
mod licenses;
mod optimized;
mod sdk;
mod tarball;
mod tree;
mod wheel;

use std::fs;
use std::path::{Path, PathBuf, absolute};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, bail, ensure};

use crate::command::{check, command};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "Distributed task queue and cron scheduler";
const CHECKSUMS: &str = "SHA256SUMS";

/// 1980-01-01, the earliest time that a ZIP archive can store.
const EARLIEST_EPOCH: u64 = 315_532_800;

type Kind = (&'static str, fn(&Job) -> Result<()>);

const KINDS: &[Kind] = &[
    ("tarball", tarball::build),
    ("deb", deb::build),
    ("image", image::build),
    ("binary-wheel", wheel::build),
    ("python", sdk::python),
    ("npm", sdk::npm),
    ("crates", sdk::crates),
];

/// The inputs and directories of one run.
struct Job {
    /// The directory for the finished packages.
    out: PathBuf,
    /// A scratch directory outside the checkout, which is removed with the job.
    work: PathBuf,
    /// The timestamp of every archived file, in seconds since 1970.
    epoch: u64,
    binary: OnceLock<PathBuf>,
}

impl Job {
    fn new(out: &Path, binary: Option<&str>) -> Result<Self> {
        let binary = binary.map(|path| verified(Path::new(path))).transpose()?;
        let epoch = epoch()?;
        fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
        let out = absolute(out)?;
        let work = absolute(std::env::temp_dir())?;
        let work = work.join(format!("dtask-package-{}", std::process::id()));
        fs::create_dir(&work).with_context(|| format!("cannot create {}", work.display()))?;
        Ok(Self { out, work, epoch, binary: binary.map(OnceLock::from).unwrap_or_default() })
    }

    /// The `dtask` binary to package. Without `--binary`, the first call builds it.
    fn binary(&self) -> Result<PathBuf> {
        if let Some(binary) = self.binary.get() {
            return Ok(binary.clone());
        }
        let binary = verified(&optimized::build(&self.work)?)?;
        Ok(self.binary.get_or_init(|| binary).clone())
    }

    /// Builds the named kinds, and lists every package of the directory in the checksum file.
    fn build(&self, kinds: &[&str]) -> Result<()> {
        for (name, build) in KINDS.iter().filter(|(name, _)| kinds.contains(name)) {
            println!("packaging: {name}");
            build(self).with_context(|| format!("cannot build the package `{name}`"))?;
        }
        let mut sums = String::new();
        for path in files_in(&self.out)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with("dtask") && name.contains(VERSION) && path.is_file() {
                sums += &format!("{}  {name}\n", sha256(&path)?);
            }
        }
        print!("\n{}:\n{sums}", self.out.join(CHECKSUMS).display());
        Ok(fs::write(self.out.join(CHECKSUMS), sums)?)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.work) {
            eprintln!("warning: cannot remove {}: {error}", self.work.display());
        }
    }
}

/// Runs `cargo xtask package` with these arguments.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let all: Vec<&str> = KINDS.iter().map(|(name, _)| *name).collect();
    let (mut kinds, mut binary, mut out, mut checks) = (Vec::new(), None, None, false);
    let mut words = arguments.iter().copied();
    while let Some(word) = words.next() {
        match word {
            "--binary" => binary = Some(words.next().context("--binary needs a path")?),
            "--out" => out = Some(words.next().context("--out needs a directory")?),
            "--check-full" => checks = true,
            kind if all.contains(&kind) => kinds.push(kind),
            _ => bail!("unknown package or option `{word}`; the packages are {}", all.join(", ")),
        }
    }
    ensure!(!checks || kinds.is_empty(), "--check-full tests every package; do not name any");
    let out = out.map_or_else(|| target_directory().join("dist"), PathBuf::from);
    let job = Job::new(&out, binary)?;
    job.build(if kinds.is_empty() { &all } else { &kinds })?;
    if checks {
        crate::packages::all()?;
        check::installed(&job)?;
        sdk::check_quick(&job)?;
        sdk::check_full(&job)?;
    }
    Ok(())
}

/// The test stage: packages the binary under test, and installs each package.
pub(crate) fn stage() -> Result<()> {
    // Like a release, the packages have no symbols. Those would take long to compress.
    let stripped = "target/dtask-stripped";
    check(command("strip", &["-o", stripped, &crate::binaries::dtask()?.to_string_lossy()]))?;
    let job = Job::new(Path::new("target/dist-test"), Some(stripped))?;
    job.build(&["tarball", "deb", "image", "binary-wheel", "python", "npm"])?;
    check::installed(&job)?;
    sdk::check_quick(&job)?;
    check(command("tests/rehearsal/run", &[&image::archive(&job)?.to_string_lossy(), "--quick"]))
}

/// Builds the image, and rehearses the Compose file and the Kubernetes manifests with it.
pub(crate) fn rehearse() -> Result<()> {
    crate::packages::all()?;
    let binary = crate::binaries::release()?;
    let job = Job::new(&target_directory().join("dist-test"), binary.to_str())?;
    job.build(&["image"])?;
    check(command("tests/rehearsal/run", &[&image::archive(&job)?.to_string_lossy()]))
}

fn target_directory() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from)
}

/// Returns the absolute path of a binary, if it runs here and has the version of this checkout.
fn verified(binary: &Path) -> Result<PathBuf> {
    let binary = absolute(binary)?;
    let version = text(Command::new(&binary).arg("--version"))?;
    let version = version.lines().next().unwrap_or_default();
    ensure!(
        version == format!("dtask {VERSION}"),
        "{} reports `{version}`; pass a binary of dtask {VERSION}",
        binary.display()
    );
    Ok(binary)
}

fn epoch() -> Result<u64> {
    let epoch = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(value) => value.parse().with_context(|| {
            format!("SOURCE_DATE_EPOCH is `{value}`; set it to a number of seconds since 1970")
        })?,
        Err(_) if Path::new(".git").exists() => {
            text(&mut command("git", &["log", "-1", "--no-show-signature", "--format=%ct"]))?
                .trim()
                .parse()?
        }
        Err(_) => EARLIEST_EPOCH,
    };
    Ok(epoch.max(EARLIEST_EPOCH))
}

/// Runs a command without printing it, and returns its standard output.
fn bytes(command: &mut Command) -> Result<Vec<u8>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.env("LC_ALL", "C").stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start `{program}`"))?;
    ensure!(output.status.success(), "`{program}` failed with {}", output.status);
    Ok(output.stdout)
}

fn text(command: &mut Command) -> Result<String> {
    Ok(String::from_utf8(bytes(command)?)?)
}

fn read(path: impl AsRef<Path>) -> Result<Vec<u8>> {
    let path = path.as_ref();
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// The entries of a directory, sorted.
fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory);
    let entries = entries.with_context(|| format!("cannot read {}", directory.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Hashing and compression use the system's programs, because xtask is built without optimization.
fn sha256(path: &Path) -> Result<String> {
    let mut hash = if cfg!(target_os = "macos") {
        command("shasum", &["-a", "256"])
    } else {
        Command::new("sha256sum")
    };
    let line = text(hash.stdin(fs::File::open(path)?))?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}

/// Compresses a file at a level from 1 to 9, without recording its name or time.
fn gzip(path: &Path, level: u8) -> Result<Vec<u8>> {
    let mut gzip = command("gzip", &["-n", &format!("-{level}")]);
    bytes(gzip.env_remove("GZIP").stdin(fs::File::open(path)?))
}
