//! Looks at the data that waits on standard input, without consuming it.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The capacity of a pipe, which also limits how much of a file is read.
const BYTES_MAX: u64 = 64 << 10;
/// How long the writer of a pipe, such as `echo`, gets to finish.
const WRITER_TIME: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// The unread part of standard input. For a long file, that is its first 64 KiB and its length.
/// `None` if the data is unknown: for a socket, for a pipe that is still being written, and in the
/// portable implementation for any pipe that is not empty.
pub fn peek_stdin() -> Option<Vec<u8>> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let metadata = input.metadata().ok()?;
    if metadata.is_file() {
        let offset = input.stream_position().ok()?;
        let unread = metadata.len().saturating_sub(offset);
        let mut data = vec![0; unread.min(BYTES_MAX) as usize];
        input.read_exact_at(&mut data, offset).ok()?;
        data.extend((unread > BYTES_MAX).then(|| unread.to_be_bytes()).into_iter().flatten());
        Some(data)
    } else if metadata.file_type().is_fifo() {
        peek_pipe(&input)
    } else {
        metadata.file_type().is_char_device().then(Vec::new)
    }
}

fn peek_pipe(pipe: &File) -> Option<Vec<u8>> {
    let length = || rustix::io::ioctl_fionread(pipe).ok();
    // The writer of a pipe that is nearly full is probably blocked.
    let time = if length()? < BYTES_MAX / 2 { WRITER_TIME } else { Timespec::default() };
    // Without `IN`, `poll` waits only for the last writer to close the pipe.
    let mut polled = [PollFd::new(pipe, PollFlags::HUP)];
    poll(&mut polled, Some(&time)).ok()?;
    if !polled[0].revents().contains(PollFlags::HUP) {
        return None;
    }
    let length = usize::try_from(length()?).ok()?;
    #[cfg(target_os = "linux")]
    if length > 0 && !super::is_portable() {
        return super::linux::copy_of_pipe(pipe, length).ok();
    }
    (length == 0).then(Vec::new)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn pipe_is_known_once_its_writer_has_finished_and_keeps_its_data() -> io::Result<()> {
        let (reader, mut writer) = io::pipe()?;
        let (mut reader, mut kept) = (File::from(OwnedFd::from(reader)), Vec::new());
        writer.write_all(b"row")?;
        assert_eq!(peek_pipe(&reader), None);
        drop(writer);
        // A child that another test has forked holds the writer until it runs its program.
        poll(&mut [PollFd::new(&reader, PollFlags::HUP)], None)?;
        let expected = (!crate::platform::is_portable()).then(|| b"row".to_vec());
        assert_eq!(peek_pipe(&reader), expected);
        reader.read_to_end(&mut kept)?;
        assert_eq!((kept, peek_pipe(&reader)), (b"row".to_vec(), Some(Vec::new())));
        Ok(())
    }
}
