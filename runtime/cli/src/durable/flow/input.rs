//! The input of a step or a loop: the data that a replay compares, and standard input.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::sync::mpsc;
use std::time::Duration;

use dtask_client::platform::peek_stdin;
use dtask_client::platform::relatives::has_own_input_pipe;
use dtask_core::spec::durable::Fingerprint;
use dtask_worker::flow_wire::{SOCKET_VARIABLE, Surroundings};

/// A pipe from `yes` or `tail -f` never ends, so only --stdin reads beyond these limits.
const DRAIN_BYTES_MAX: u64 = 16 << 20;
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);
const SENT_BYTES_MAX: usize = 4 << 10;

/// Joins arguments, without the paths and the deadline that differ in each attempt. The attempt's
/// number and fencing token remain, because they look like any other number.
pub(super) fn compared(words: &[impl AsRef<OsStr>]) -> Vec<u8> {
    let [saved, socket, deadline] = ["DTASK_TASK_SAVED", SOCKET_VARIABLE, "DTASK_TASK_DEADLINE"]
        .map(|name| std::env::var(name).unwrap_or_default());
    let directory = socket.rsplit_once('/').unwrap_or_default().0;
    // Until there is a checkpoint, its path is /dev/null.
    let varying = [(&*saved, "/dev/null"), (directory, ""), (&*deadline, "")];
    let stable = |word: &OsStr| {
        let Some(text) = word.to_str() else { return word.as_bytes().to_vec() };
        let present = varying.into_iter().filter(|(value, _)| !value.is_empty());
        present.fold(text.to_owned(), |text, (value, by)| text.replace(value, by)).into_bytes()
    };
    Vec::from_iter(words.iter().map(|word| stable(word.as_ref()))).join(&0_u8)
}

/// The surroundings of a call whose body is `command`. A step compares that as its input instead.
pub(super) fn surroundings(command: &[OsString], is_loop: bool) -> Surroundings {
    let text = |it: OsString| it.to_string_lossy().into_owned();
    // A shell passes `<(echo $row)` as such a path.
    let has_other_pipe = command.iter().any(|it| it.to_string_lossy().contains("/dev/fd/"));
    Surroundings {
        variables: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
        directory: text(std::env::current_dir().unwrap_or_default().into()),
        stdin: peek_stdin().map(shortened),
        stdin_inode: rustix::fs::fstat(io::stdin()).map_or(0, |it| it.st_ino),
        has_other_pipe,
        command: if is_loop { compared(command) } else { Vec::new() },
    }
}

/// Replaces long data with its hash. The worker needs short data whole, to mask a secret in it.
fn shortened(data: Vec<u8>) -> Vec<u8> {
    if data.len() <= SENT_BYTES_MAX {
        return data;
    }
    Fingerprint::of_input(&data).bits().to_be_bytes().into()
}

/// Discards up to `bytes` of standard input, so that its writer does not get SIGPIPE.
pub(super) fn drain(bytes: u64) {
    let _nothing_to_read = io::copy(&mut io::stdin().take(bytes), &mut io::sink());
}

/// Drains a pipe that leads only to this call. A pipe that the calling shell also has may hold the
/// next lines of a `while read` loop.
pub(super) fn drain_own_pipe() {
    if has_own_input_pipe() {
        let (done, drained) = mpsc::channel::<()>();
        let _ends_with_the_process = std::thread::Builder::new().spawn(move || {
            drain(DRAIN_BYTES_MAX);
            drop(done);
        });
        let _ended_or_slow = drained.recv_timeout(DRAIN_TIME_MAX);
    }
}

/// Whether a command can use up standard input, unlike a device such as /dev/null.
pub(super) fn is_consumable() -> bool {
    !std::fs::metadata("/dev/stdin").is_ok_and(|it| it.file_type().is_char_device())
}
