//! The protocol between the worker, its watchdog and its launchers: their arguments, and frames of
//! 16 bytes, which a pipe writes atomically (`PIPE_BUF`).

use dtask_core::time::Instant;
use rustix::process::Pid;

/// The first argument of the watchdog process.
pub(super) const WATCH: &str = "--watch-handlers";
/// The first argument of a launcher process.
pub(super) const LAUNCH: &str = "--launch-handler";
/// The environment variable with the path prefix of the directories to remove after a crash.
pub(super) const STEM: &str = "DTASK_FOLDERS";
/// The watchdog's process name.
pub(super) const NAME: &str = "dtask-watchdog";
pub(super) const FRAME_BYTES: usize = 16;

/// A message to the watchdog, or from a launcher to the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchdogFrame {
    /// Sets the time on the monotonic clock at which to kill all sessions.
    Deadline(Instant),
    /// Registers a session, which must not outlive the deadline.
    Watch(Pid),
    /// Unregisters a session that has exited.
    Forget(Pid),
    /// The worker has drained, so its exit need not be reported.
    Drained,
    /// A launcher could not execute its command, with this errno.
    Failed(Pid, i32),
}

impl WatchdogFrame {
    pub(super) fn encode(self) -> [u8; FRAME_BYTES] {
        let (kind, detail, value) = match self {
            Self::Deadline(at) => (1, 0, at.as_micros()),
            Self::Watch(pid) => (2, 0, pid.as_raw_nonzero().get() as u64),
            Self::Forget(pid) => (3, 0, pid.as_raw_nonzero().get() as u64),
            Self::Failed(pid, errno) => (4, errno, pid.as_raw_nonzero().get() as u64),
            Self::Drained => (5, 0, 0),
        };
        let mut bytes = [0; FRAME_BYTES];
        bytes[..4].copy_from_slice(&i32::to_le_bytes(kind));
        bytes[4..8].copy_from_slice(&detail.to_le_bytes());
        bytes[8..].copy_from_slice(&value.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: [u8; FRAME_BYTES]) -> Option<Self> {
        let [k0, k1, k2, k3, d0, d1, d2, d3, value @ ..] = bytes;
        let value = u64::from_le_bytes(value);
        let pid = || Pid::from_raw(i32::try_from(value).ok()?);
        match i32::from_le_bytes([k0, k1, k2, k3]) {
            1 => Some(Self::Deadline(Instant::from_micros(value))),
            2 => Some(Self::Watch(pid()?)),
            3 => Some(Self::Forget(pid()?)),
            4 => Some(Self::Failed(pid()?, i32::from_le_bytes([d0, d1, d2, d3]))),
            5 => Some(Self::Drained),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip() {
        let pid = Pid::from_raw(4_711).expect("not zero");
        for frame in [
            WatchdogFrame::Deadline(Instant::from_micros(u64::MAX)),
            WatchdogFrame::Watch(pid),
            WatchdogFrame::Forget(pid),
            WatchdogFrame::Failed(pid, 2),
            WatchdogFrame::Drained,
        ] {
            assert_eq!(WatchdogFrame::decode(frame.encode()), Some(frame));
        }
        assert_eq!(WatchdogFrame::decode([0; FRAME_BYTES]), None);
        let mut nobody = WatchdogFrame::Watch(pid).encode();
        nobody[8..].fill(0);
        assert_eq!(WatchdogFrame::decode(nobody), None, "group 0 would be the watchdog's own");
    }
}
