//! Layered configuration. The precedence is flag, environment variable, `dtask.toml`, default.
//!
//! The file's values become the defaults of the clap options, so each option is parsed and
//! validated in one place, whatever its source.

mod file;
mod sources;

use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub use file::{File, FileError, Value};
pub use sources::{Setting, SettingSource, known_keys, settings, with_file_defaults};

/// The default configuration file, in the working directory.
const DEFAULT_FILE: &str = "dtask.toml";
/// The environment variable that overrides [`DEFAULT_FILE`].
const FILE_VARIABLE: &str = "DTASK_CONFIG";

/// Reads the file named by `--config` or `DTASK_CONFIG`, or else `./dtask.toml` if it exists.
pub fn read(words: &[OsString], root: &clap::Command) -> Result<File, FileError> {
    let named = config_flag(words).or_else(|| std::env::var_os(FILE_VARIABLE).map(PathBuf::from));
    let known = known_keys(root);
    match named {
        Some(path) => File::read(&path, &known),
        None => read_default(Path::new(DEFAULT_FILE), &known),
    }
}

/// Reads the default file, if the user or root owns it. Otherwise another user with write access to
/// the directory could make a worker run their commands. The owner is checked again on the open
/// file, because the file could be replaced at any time.
fn read_default(path: &Path, known: &[(String, String)]) -> Result<File, FileError> {
    let is_trusted =
        |metadata: Metadata| [0, rustix::process::geteuid().as_raw()].contains(&metadata.uid());
    let wrong = |detail: String| FileError {
        path: path.to_owned(),
        line: 0,
        detail,
        hint: format!("if you trust the file, pass --config {DEFAULT_FILE}"),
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
    File::parse(path, &file::read_text(file).map_err(unreadable)?, known)
}

/// Finds `--config FILE` by hand, because clap needs the file's values before it can parse.
fn config_flag(words: &[OsString]) -> Option<PathBuf> {
    let ours: Vec<_> = words.iter().take_while(|word| *word != "--").collect();
    let joined = ours.iter().find_map(|word| word.to_str()?.strip_prefix("--config="));
    let apart = || ours.windows(2).find(|pair| pair[0] == "--config").map(|pair| pair[1]);
    joined.map(PathBuf::from).or_else(|| apart().map(PathBuf::from))
}

impl From<FileError> for crate::failure::Failure {
    fn from(error: FileError) -> Self {
        Self::usage(error.to_string()).hint(error.hint)
    }
}
