//! Controls the `LD_PRELOAD` library (tests/shim/faults.c) that injects failing syncs, slow syncs
//! and a wrong wall clock into a process.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::root;

/// The compiled fault-injection library.
#[derive(Clone, Debug)]
pub struct Shim {
    library: PathBuf,
}

/// The control file through which a test sets and counts the faults of one process.
#[derive(Debug)]
pub struct ShimControl {
    library: PathBuf,
    control: PathBuf,
    folder: PathBuf,
    file: File,
}

impl Shim {
    /// Compiles the library into `folder`. Fails if there is no C compiler.
    pub fn build(folder: &Path) -> Result<Self> {
        let library = folder.join("faults.so");
        let output = Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(root().join("tests/shim/faults.c"))
            .output()
            .context("no C compiler: `cc` cannot be started")?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cc says: {text}");
        Ok(Self { library })
    }

    /// Creates the control file for one process, whose syncs below `folder` are affected.
    pub fn faults(&self, control: PathBuf, folder: PathBuf) -> Result<ShimControl> {
        let file =
            File::options().create(true).truncate(true).read(true).write(true).open(&control)?;
        file.set_len(40)?;
        Ok(ShimControl { library: self.library.clone(), control, folder, file })
    }
}

impl ShimControl {
    /// The environment variables that load the library into the process.
    pub fn environment(&self) -> Vec<(String, String)> {
        let words = [
            ("LD_PRELOAD", &self.library),
            ("FAULTS_CONTROL", &self.control),
            ("FAULTS_FOLDER", &self.folder),
        ];
        words.iter().map(|(key, path)| ((*key).to_owned(), path.display().to_string())).collect()
    }

    /// Sets the wall clock off by this many seconds.
    pub fn shift_clock(&self, seconds: i64) -> Result<()> {
        self.write(0, seconds * 1_000_000)
    }

    /// The `n`-th sync from here on fails, once.
    pub fn fail_sync(&self, n: i64) -> Result<()> {
        self.write(1, n)
    }

    /// Each sync takes this much longer.
    pub fn slow_syncs(&self, by: Duration) -> Result<()> {
        self.write(4, i64::try_from(by.as_millis())?)
    }

    pub fn syncs(&self) -> Result<i64> {
        self.read(2)
    }

    pub fn failed(&self) -> Result<i64> {
        self.read(3)
    }

    fn write(&self, place: u64, value: i64) -> Result<()> {
        Ok(self.file.write_all_at(&value.to_ne_bytes(), place * 8)?)
    }

    fn read(&self, place: u64) -> Result<i64> {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes, place * 8)?;
        Ok(i64::from_ne_bytes(bytes))
    }
}
