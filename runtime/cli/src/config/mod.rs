//! Options from three places: a flag beats an environment variable, which beats `dtask.toml`,
//! which beats the default.
//!
//! The file is laid under the command line: its values become the defaults of the options that
//! they name, so that each option is parsed and checked in one place, whatever it came from.

mod file;
mod sources;

use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub use file::{File, FileError, Value};
pub use sources::{Setting, Source, known, settings, under};

/// The file that is read when none is named.
const FILE: &str = "dtask.toml";
/// The environment variable that names another.
const FILE_VARIABLE: &str = "DTASK_CONFIG";

/// Reads the file that the command line, then the environment, names; else `dtask.toml` in the
/// working directory, if there is one.
///
/// # Errors
/// A named file that cannot be read; a file with mistakes.
pub fn read(words: &[OsString], root: &clap::Command) -> Result<File, FileError> {
    let named = flag(words).or_else(|| std::env::var_os(FILE_VARIABLE).map(PathBuf::from));
    let known = known(root);
    match named {
        Some(path) => File::read(&path, &known),
        None => unnamed(Path::new(FILE), &known),
    }
}

/// In a folder that others write to, theirs would have a worker run their commands. What is read is the very
/// file that was judged: they may swap it at any time.
fn unnamed(path: &Path, known: &[(String, String)]) -> Result<File, FileError> {
    let is_trusted =
        |about: Metadata| [0, rustix::process::geteuid().as_raw()].contains(&about.uid());
    let wrong = |detail: String| FileError {
        path: path.to_owned(),
        line: 0,
        detail,
        hint: format!("if you trust the file, pass --config {FILE}"),
    };
    let foreign = || wrong("refusing a configuration file that another user owns".to_owned());
    if std::fs::symlink_metadata(path).is_ok_and(|name| !is_trusted(name)) {
        return Err(foreign());
    }
    if !path.exists() {
        return Ok(File::default());
    }
    let unreadable = |error| wrong(format!("cannot read the configuration file: {error}"));
    let file = std::fs::File::open(path).map_err(unreadable)?;
    if !file.metadata().is_ok_and(is_trusted) {
        return Err(foreign());
    }
    File::parse(path, &file::text_of(file).map_err(unreadable)?, known)
}

/// `--config FILE` has to be known before the command line can be parsed on top of it.
fn flag(words: &[OsString]) -> Option<PathBuf> {
    let ours: Vec<_> = words.iter().take_while(|word| *word != "--").collect();
    let joined = ours.iter().find_map(|word| word.to_str()?.strip_prefix("--config="));
    let apart = || ours.windows(2).find(|pair| pair[0] == "--config").map(|pair| pair[1]);
    joined.map(PathBuf::from).or_else(|| apart().map(PathBuf::from))
}

impl From<FileError> for crate::fail::Failure {
    fn from(error: FileError) -> Self {
        Self::usage(error.to_string()).hint(error.hint)
    }
}
