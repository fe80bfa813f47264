//! Records when the log was rotated, which tells the age of its segments and snapshots.
//!
//! The times of the files cannot tell that: a segment is written at each start, and a copy of the
//! directory has new times.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Weak;
use std::sync::mpsc::Sender;
use std::time::Duration;
use std::{fs, io};

use dtask_core::log::DataFile;
use dtask_core::time::Timestamp;
use tokio::sync::oneshot;

use super::directory::create_private;
use super::snapshot_job::SnapshotJob;
use super::thread::LogJob;

/// Has a line for each [`Rotation`]: its time in microseconds, a space and its segment.
const FILE: &str = "rotations";
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// The time between rotations.
const PERIOD: Duration = DAY.saturating_mul(3);
/// The age at which files expire. A new node can receive entries that are one [`PERIOD`] old, and
/// the sum must stay below the 30 days that the documentation promises.
const AGE_MAX: Duration = DAY.saturating_mul(26);

/// Records that this segment and all later ones were started at or after this time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rotation {
    at: Timestamp,
    segment: u64,
}

/// The rotations of an open log. It does not keep the log's threads alive.
#[derive(Debug)]
pub struct Rotations {
    data: PathBuf,
    log: Weak<Sender<LogJob>>,
    snapshots: Weak<Sender<SnapshotJob>>,
    /// Oldest first.
    list: Vec<Rotation>,
    /// The first unexpired segment, as the snapshot thread knows it.
    first_segment: u64,
}

impl Rotations {
    pub(super) fn read(
        data: PathBuf,
        log: Weak<Sender<LogJob>>,
        snapshots: Weak<Sender<SnapshotJob>>,
    ) -> Self {
        let text = fs::read_to_string(data.join(FILE)).unwrap_or_default();
        let mut rotations = Self { data, log, snapshots, list: Vec::new(), first_segment: 0 };
        let parse = |line: &str| {
            let (at, segment) = line.split_once(' ')?;
            let at = Timestamp::from_micros(at.parse().ok()?).clamped();
            Some(Rotation { at, segment: segment.parse().ok()? })
        };
        // A recovery in place starts a new log, whose segments are numbered from 1 again.
        let newest = rotations.live_segments().max().unwrap_or(0);
        rotations.list = text.lines().filter_map(parse).filter(|it| it.segment <= newest).collect();
        rotations
    }

    /// Has the kept files deleted that have expired by `now`. Files of unknown age, such as those
    /// of an earlier release, count from the first call.
    pub fn expire(&mut self, now: Timestamp) {
        // A time from a clock that was ahead must not postpone anything.
        if self.list.is_empty() || self.list.iter().any(|it| it.at > now) {
            self.list.iter_mut().for_each(|it| it.at = it.at.min(now));
            self.list.extend(self.list.is_empty().then_some(Rotation { at: now, segment: 0 }));
            self.save();
        }
        let oldest = self.list.iter().find(|it| now.since(it.at) < AGE_MAX);
        let first_segment = oldest.map_or(u64::MAX, |it| it.segment);
        if std::mem::replace(&mut self.first_segment, first_segment) != first_segment {
            send(&self.snapshots, SnapshotJob::Expire { first_segment });
        }
    }

    pub fn is_due(&self, now: Timestamp) -> bool {
        self.list.last().is_some_and(|last| now.since(last.at) >= PERIOD)
    }

    /// Starts a new segment, and records that.
    pub async fn rotate(&mut self, now: Timestamp) {
        let (reply, rotated) = oneshot::channel();
        send(&self.log, LogJob::Rotate(reply));
        let Ok(segment) = rotated.await else { return };
        self.list.retain(|it| now.since(it.at) < AGE_MAX);
        self.list.push(Rotation { at: now, segment });
        self.save();
        self.expire(now);
    }

    /// Whether the log still needs a segment from before the last rotation.
    pub fn needs_snapshot(&self) -> bool {
        self.list.last().is_some_and(|last| self.live_segments().any(|it| it < last.segment))
    }

    fn live_segments(&self) -> impl Iterator<Item = u64> + use<> {
        let entries = fs::read_dir(&self.data).into_iter().flatten().flatten();
        entries.filter_map(|entry| match DataFile::parse(entry.file_name().to_str()?)? {
            DataFile::Segment(number) => Some(number),
            DataFile::SegmentTemp(_) | DataFile::Snapshot(_) | DataFile::SnapshotTemp(_) => None,
        })
    }

    /// After a failure the file has older times, so a restart deletes files early and never late.
    fn save(&self) {
        let (path, temp) = (self.data.join(FILE), self.data.join(FILE).with_extension("tmp"));
        let lines = self.list.iter().map(|it| format!("{} {}\n", it.at.as_micros(), it.segment));
        let write = || -> io::Result<()> {
            let mut file = create_private(&temp)?;
            file.write_all(String::from_iter(lines).as_bytes())?;
            file.sync_data()?;
            fs::rename(&temp, &path)
        };
        if let Err(error) = write() {
            tracing::warn!("cannot write {}: {error}", path.display());
        }
    }
}

/// Drops the job if its thread has exited, because the node is stopping then.
fn send<T>(thread: &Weak<Sender<T>>, job: T) {
    let _or_stopped = thread.upgrade().map(|jobs| jobs.send(job));
}
