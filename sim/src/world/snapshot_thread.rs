//! A node's simulated snapshot thread. It writes, syncs and removes snapshot files in order, at the
//! disk's speed. A crash completes only a part of the current job.

use std::collections::VecDeque;
use std::mem;

use bytes::Bytes;
use dtask_core::log::{DataFile, DiskOp};
use dtask_core::node::Input;
use dtask_core::rng::Rng;

use super::World;
use super::config::around;
use super::disk::Disk;
use super::event::{ProcessRef, SimEvent};
use super::log_thread::{finish_ops, perform, perform_some};
use super::trace::Probe;
use crate::check::{Verdict, hold};

#[derive(Debug)]
enum FileJob {
    Write { index: u64, data: Bytes },
    Finish { index: u64 },
    Abort { index: u64 },
}

/// The jobs of one node's snapshot thread.
#[derive(Debug, Default)]
pub struct SnapshotThread {
    /// The first job is in progress.
    jobs: VecDeque<FileJob>,
    /// Bytes that are queued for the disk.
    waiting: u64,
    /// Bytes written since the process started.
    written: u64,
}

impl SnapshotThread {
    /// Completes a random part of the current job, and drops the others.
    pub fn crash(&mut self, disk: &mut Disk, rng: &mut Rng) {
        match mem::take(self).jobs.pop_front() {
            Some(FileJob::Write { index, data }) => {
                let some = rng.below(data.len() as u64 + 1) as usize;
                disk.append(&DataFile::SnapshotTemp(index).name(), &data[..some]);
            }
            Some(FileJob::Finish { index }) => perform_some(disk, &finish_ops(index), rng),
            Some(FileJob::Abort { .. }) | None => {}
        }
    }
}

impl World {
    pub(super) fn snapshot_write(&mut self, who: usize, index: u64, data: Bytes) {
        self.nodes[who].files.waiting += data.len() as u64;
        if let Err(violation) = self.b1_snapshots_wait_for_the_disk(who) {
            return self.violate(violation);
        }
        self.snapshot_job(who, FileJob::Write { index, data });
    }

    /// B1: the bytes queued for a slow disk stay within the allowance of one local snapshot and one
    /// from a peer.
    fn b1_snapshots_wait_for_the_disk(&mut self, who: usize) -> Verdict {
        let (waiting, max) = (self.nodes[who].files.waiting, self.config.snapshot_ahead_bytes);
        if waiting >= max {
            self.probes.hit(Probe::SnapshotWaited);
        }
        hold!(
            "B1",
            waiting <= 2 * max.max(self.config.piece_bytes),
            "{waiting} B of snapshots wait for node {}'s disk; the limit is {max}",
            who + 1
        );
        Ok(())
    }

    pub(super) fn snapshot_finish(&mut self, who: usize, index: u64) {
        self.snapshot_job(who, FileJob::Finish { index });
    }

    pub(super) fn snapshot_abort(&mut self, who: usize, index: u64) {
        self.snapshot_job(who, FileJob::Abort { index });
    }

    fn snapshot_job(&mut self, who: usize, job: FileJob) {
        self.nodes[who].files.jobs.push_back(job);
        if self.nodes[who].files.jobs.len() == 1 {
            self.snapshot_next(who);
        }
    }

    fn snapshot_next(&mut self, who: usize) {
        let disk = &self.config.disk;
        let long = match self.nodes[who].files.jobs.front() {
            Some(FileJob::Write { data, .. }) => {
                (data.len() as u64 * 1_000_000).checked_div(disk.file_bytes_per_second).unwrap_or(0)
            }
            Some(FileJob::Finish { .. }) => around(&mut self.rng.disk, disk.sync_micros),
            Some(FileJob::Abort { .. }) => 0,
            None => return,
        };
        let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
        self.agenda.push(self.at + 1 + long, SimEvent::SnapshotJob(life));
    }

    pub(super) fn snapshot_job_done(&mut self, who: usize) {
        let host = &mut self.nodes[who];
        let Some(job) = host.files.jobs.pop_front() else { return };
        match job {
            FileJob::Write { index, data } => {
                host.disk.append(&DataFile::SnapshotTemp(index).name(), &data);
                host.files.waiting -= data.len() as u64;
                host.files.written += data.len() as u64;
                let bytes = host.files.written;
                self.node_feed(who, Input::SnapshotWritten { bytes });
            }
            FileJob::Finish { index } => {
                for op in finish_ops(index) {
                    perform(&mut host.disk, &op);
                }
                self.note(who as u32 + 1, "snapshot saved", [index, 0, 0]);
                self.node_feed(who, Input::SnapshotSaved { index });
            }
            FileJob::Abort { index } => {
                perform(&mut host.disk, &DiskOp::Remove { file: DataFile::SnapshotTemp(index) });
            }
        }
        self.snapshot_next(who);
    }
}
