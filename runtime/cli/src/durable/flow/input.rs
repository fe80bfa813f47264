//! Collects the input of a step or a loop, which the worker compares in a replay.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use clap::Args;
use dtask_core::spec::durable::Fingerprint;
use dtask_worker::flow_wire::{Compared, Input, SOCKET_VARIABLE, Stdin};

use super::step::is_in_step;
use super::{Stop, key};
use crate::failure::{Failure, code};

/// `--stdin` copies the data to the worker's disk, which a pipe from `yes` would fill.
const STDIN_BYTES_MAX: u64 = 4 << 30;
/// The worker gets this much of standard input, to mask a secret in it, and hashes of the rest.
const CHUNK_BYTES: u64 = 64 << 10;

#[derive(Args, Debug)]
pub(crate) struct InputArgs {
    /// Compare this value in a replay, instead of the command, the exported variables and the
    /// directory. It must identify all data that the command gets from the script
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    input: Option<OsString>,
    /// Compare nothing in a replay, and accept any standard input
    #[arg(long, conflicts_with = "input")]
    any_input: bool,
}

impl InputArgs {
    /// `state` is the initial state of a loop, and `stdin` identifies the data of `--stdin`.
    pub(super) fn collect(
        &self,
        command: &[OsString],
        state: Option<&OsStr>,
        stdin: Option<Vec<u8>>,
    ) -> Result<Input, Stop> {
        // A call inside a step fails as an overlap, whatever its input is.
        if self.any_input || is_in_step() {
            return Ok(Input::default());
        }
        let stdin = stdin.map_or_else(unread_stdin, Stdin::Read);
        let state = state.map(|it| it.as_bytes().to_vec());
        if let Some(value) = &self.input {
            let compared =
                Compared::Given([value.as_bytes(), state.as_deref().unwrap_or_default()].join(&0));
            return Ok(Input { earlier: state, compared: Some((compared, stdin)) });
        }
        if let Some(path) = command.iter().find_map(|word| readable_descriptor(word)) {
            let message = format!("the command reads {path}, which a replay cannot compare");
            let hint = "instead of <(COMMAND), pass the data as an argument, or write COMMAND | \
                        dtask flow step NAME --stdin -- ...";
            return Err(Failure::usage(message).hint(hint).into());
        }
        let command = Vec::from_iter(command.iter().map(|word| word.as_bytes())).join(&0);
        let bytes = OsString::into_encoded_bytes;
        let compared = Compared::Implicit {
            command: command.clone(),
            state: state.clone().unwrap_or_default(),
            variables: std::env::vars_os().map(|(name, it)| (bytes(name), bytes(it))).collect(),
            directory: bytes(directory().into()),
        };
        Ok(Input { earlier: state.or(Some(command)), compared: Some((compared, stdin)) })
    }
}

/// The current directory as the shell names it, so that a deploy can move a symbolic link.
fn directory() -> PathBuf {
    let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let named = std::env::var_os("PWD").map(PathBuf::from);
    let named = named.filter(|it| it.is_absolute() && identity(it) == identity(Path::new(".")));
    named.unwrap_or_else(|| std::env::current_dir().unwrap_or_default())
}

/// The path in `word` of a descriptor that is open for reading, as a shell passes `<(echo $row)`.
fn readable_descriptor(word: &OsStr) -> Option<String> {
    let word = word.to_string_lossy();
    ["/dev/fd/", "/proc/self/fd/"].into_iter().find_map(|directory| {
        let rest = word.split_once(directory)?.1;
        let number: u32 = rest.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()?;
        let path = format!("{directory}{number}");
        let is_readable = fs::symlink_metadata(&path).ok()?.mode() & 0o400 != 0;
        (number > 2 && is_readable).then_some(path)
    })
}

fn unread_stdin() -> Stdin {
    match rustix::fs::fstat(io::stdin()) {
        Ok(status) if is_consumable() => Stdin::Unread { inode: status.st_ino },
        _ => Stdin::Empty,
    }
}

/// Whether a command can use up standard input, unlike a device such as /dev/null.
pub(super) fn is_consumable() -> bool {
    !fs::metadata("/dev/stdin").is_ok_and(|it| it.file_type().is_char_device())
}

/// Copies standard input to a file without a name. Also returns the bytes that identify the data.
pub(super) fn copy_stdin() -> Result<(File, Vec<u8>), Stop> {
    let failed = |error: io::Error| {
        let message = format!("cannot copy standard input to the worker's TMPDIR: {error}");
        Stop::Fail(Failure::new(code::REFUSED, message))
    };
    let socket = PathBuf::from(std::env::var_os(SOCKET_VARIABLE).unwrap_or_default());
    let path = socket.with_file_name(uuid::Uuid::new_v4().to_string());
    let mut file = File::create_new(&path).map_err(failed)?;
    fs::remove_file(path).map_err(failed)?;
    let (mut identity, mut chunk) = (Vec::new(), Vec::new());
    for number in 0..=STDIN_BYTES_MAX / CHUNK_BYTES {
        chunk.clear();
        if io::stdin().take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(failed)? == 0 {
            return Ok((file, identity));
        }
        key::check_absent(&chunk)?;
        file.write_all(&chunk).map_err(failed)?;
        match number {
            0 => identity.extend(&chunk),
            _ => identity.extend(Fingerprint::of_input(&chunk).bits().to_be_bytes()),
        }
    }
    Err(Stop::Fail(Failure::usage(format!(
        "--stdin: the data exceeds {STDIN_BYTES_MAX} bytes; move the whole pipeline into the step"
    ))))
}
