//! The log thread. It commits all queued records with one write and one fdatasync (P4.5).

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dtask_core::log::{LogWriter, Persist};
use tokio::sync::{oneshot, watch};

use super::directory::{Directory, DiskError};
use super::kept::Keeper;
use super::options::FIRST_SEGMENT_BYTES;
use super::snapshot_job::SnapshotJob;

/// The entry bytes in one group commit. This is about the largest append from a peer, and takes a
/// few milliseconds to write.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// After this long without a write, a marker records that the whole log is durable (P4.2).
const IDLE: Duration = Duration::from_millis(20);

/// A request to the log thread.
#[derive(Debug)]
pub(super) enum LogJob {
    Persist(Persist),
    /// Starts a new segment, and replies with its number once it is durable.
    Rotate(oneshot::Sender<u64>),
}

/// Publishes the number of the newest durable `Persist`. Either disk thread can close the channel
/// to report a failure.
#[derive(Clone, Debug)]
pub(super) struct DurableSender(Arc<Mutex<Option<watch::Sender<u64>>>>);

impl DurableSender {
    pub(super) fn new(sender: watch::Sender<u64>) -> Self {
        Self(Arc::new(Mutex::new(Some(sender))))
    }

    fn raise(&self, n: u64) {
        let guard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(sender) = &*guard {
            sender.send_replace(n);
        }
    }

    /// Closes the channel. After a failed write or fsync, nothing more is acknowledged (S26).
    pub(super) fn fail(&self, error: &DiskError) {
        tracing::error!("{error}; stopping the node");
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Runs until all senders are dropped or the disk fails.
pub(super) fn run(
    mut directory: Directory,
    mut writer: LogWriter,
    jobs: &Receiver<LogJob>,
    durable: &DurableSender,
    snapshots: &Sender<SnapshotJob>,
) {
    let mut ops = Vec::new();
    let mut group = Vec::new();
    let mut next = None;
    loop {
        let job = if let Some(job) = next.take() {
            Ok(job)
        } else if writer.is_marked() {
            jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
        } else {
            jobs.recv_timeout(IDLE)
        };
        group.clear();
        let closing = matches!(job, Err(RecvTimeoutError::Disconnected));
        let mut rotated = None;
        match job {
            Ok(LogJob::Persist(first)) => {
                next = collect(first, jobs, &mut group);
                writer.append(&group, &mut ops);
            }
            // A small segment keeps the wait short, and the kept log of an idle node small.
            Ok(LogJob::Rotate(reply)) => {
                rotated = Some((reply, writer.rotate(FIRST_SEGMENT_BYTES, &mut ops)));
            }
            // The log is idle or closing.
            Err(_) => writer.mark(&mut ops),
        }
        if let Err(error) = directory.perform(std::mem::take(&mut ops)) {
            durable.fail(&error);
            return;
        }
        writer.synced();
        if let Some(last) = group.last() {
            durable.raise(last.n);
        }
        if directory.keeper.as_mut().is_some_and(Keeper::take_moved) {
            // If the snapshot thread has exited, it has logged the cause and the host is stopping.
            let _ = snapshots.send(SnapshotJob::Prune);
        }
        if let Some((reply, segment)) = rotated {
            let _or_stopping = reply.send(segment);
        }
        if closing {
            return;
        }
    }
}

/// Adds `first` and the records queued behind it to `group`, up to [`GROUP_BYTES_MAX`]. Returns
/// the job that has ended the group, if it is not a record.
fn collect(first: Persist, jobs: &Receiver<LogJob>, group: &mut Vec<Persist>) -> Option<LogJob> {
    let bytes =
        |persist: &Persist| -> usize { persist.entries.iter().map(|entry| entry.data.len()).sum() };
    let mut sum = bytes(&first);
    group.push(first);
    while sum < GROUP_BYTES_MAX
        && let Ok(job) = jobs.try_recv()
    {
        let LogJob::Persist(next) = job else { return Some(job) };
        sum += bytes(&next);
        group.push(next);
    }
    None
}
