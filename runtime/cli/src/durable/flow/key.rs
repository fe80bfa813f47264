//! Looks for the use of a step's idempotency key in a command.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::show::out;

pub(super) const KEY_VARIABLE: &str = "DTASK_IDEMPOTENCY_KEY";
/// A larger file is taken for a compiled program or for data, and is not read.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;
/// How many words can lead up to a script, as in `env DEBUG=1 python3 -u pay.py`.
const LEADING_WORDS_MAX: usize = 5;

/// Whether the command names the key, or its program or its script does.
pub(super) fn is_named_in(command: &[impl AsRef<OsStr>]) -> bool {
    let words = || command.iter().map(|word| Path::new(word.as_ref()));
    words().any(|word| word.to_string_lossy().contains(KEY_VARIABLE))
        || words().take(LEADING_WORDS_MAX).any(is_named_in_file)
        || words().next().and_then(program).is_some_and(|it| is_named_in_file(&it))
}

/// Finds a program on the `PATH`.
fn program(name: &Path) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|it| it.join(name)).find(|it| it.is_file())
}

fn is_named_in_file(path: &Path) -> bool {
    read_script(path).is_some_and(|text| text.contains(KEY_VARIABLE))
}

/// The text of a file, if that may be a script.
pub(super) fn read_script(path: &Path) -> Option<String> {
    // Reading `/dev/stdin` can move its offset, and reading an empty file of `/proc` can block.
    let is_script = !path.starts_with("/dev")
        && fs::metadata(path)
            .is_ok_and(|it| it.is_file() && (1..=SCRIPT_BYTES_MAX).contains(&it.len()));
    is_script.then(|| fs::read_to_string(path).ok())?
}

/// Warns if the script seems to have expanded the variable, which is set only inside the step.
pub(super) fn warn_if_expanded(step: &str, command: &[impl AsRef<OsStr>]) {
    let lacks_value = |word: &str| {
        let name = word.trim_end().strip_suffix([':', '=']).unwrap_or_default();
        word.is_empty() || name.to_ascii_lowercase().ends_with("key")
    };
    if command.iter().any(|word| word.as_ref().to_str().is_some_and(lacks_value)) {
        out::note(&format!(
            "warning: the step `{step}` has an empty argument or key; if that was \
             ${KEY_VARIABLE}, expand it inside the step, as in sh -c 'pay \"${KEY_VARIABLE}\"'"
        ));
    }
}
