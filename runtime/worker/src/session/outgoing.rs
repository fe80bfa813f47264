//! The frames that wait for a worker's connection.
//!
//! On a slow link, many results can take longer to send than a lease lasts. A heartbeat therefore
//! overtakes a backlog of results and output, and results leave in small frames. New progress
//! replaces the progress of the same attempt that is still waiting.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use dtask_core::frame::{AttemptReport, Progress, WorkerFrame};
use dtask_core::id::{SessionId, Token};

/// A worker sends 1 or 2 frames per event-loop iteration, so this many mean a stuck connection.
const FRAMES_MAX: usize = 1_024;
/// The bytes of reports or progress in one frame, unless one is larger: 2 seconds at 1 Mbit/s.
const REPORT_BYTES_MAX: usize = 256 << 10;
/// The reports in one frame, which the leader handles in one event-loop iteration.
const REPORTS_MAX: usize = 1_000;
/// A heartbeat overtakes a backlog of more than this many bytes.
const BACKLOG_BYTES: usize = 64 << 10;

type SessionFrame = (Option<SessionId>, WorkerFrame);

/// The queue of frames between the event loop and the connection's task. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct FrameQueue(Arc<Mutex<FrameQueueState>>);

#[derive(Debug, Default)]
struct FrameQueueState {
    frames: VecDeque<SessionFrame>,
    reader: Option<Waker>,
    is_closed: bool,
}

impl FrameQueue {
    /// Queues a frame. Returns false if the queue is full.
    pub(super) fn push(&self, session: Option<SessionId>, frame: WorkerFrame) -> bool {
        let mut queue = self.lock();
        if let WorkerFrame::Progress(newer) = &frame {
            queue.drop_progress(&newer.iter().map(|(token, _)| *token).collect());
        }
        let mut position = queue.frames.len();
        if position >= FRAMES_MAX {
            return false;
        }
        if matches!(frame, WorkerFrame::Heartbeat { .. }) {
            let backlog = queue.frames.iter().rev().map_while(|(_, frame)| bulk_bytes(frame));
            let (count, bytes) = backlog.fold((0, 0), |(count, sum), it| (count + 1, sum + it));
            if bytes > BACKLOG_BYTES {
                position -= count;
            }
        }
        queue.frames.insert(position, (session, frame));
        queue.wake();
        true
    }

    /// Ends the stream after the frames that are queued.
    pub(super) fn close(&self) {
        let mut queue = self.lock();
        queue.is_closed = true;
        queue.wake();
    }

    pub(super) fn poll_next(&self, context: &Context<'_>) -> Poll<Option<SessionFrame>> {
        let mut queue = self.lock();
        let Some((session, mut frame)) = queue.frames.pop_front() else {
            queue.reader = Some(context.waker().clone());
            return if queue.is_closed { Poll::Ready(None) } else { Poll::Pending };
        };
        let rest = match &mut frame {
            WorkerFrame::Reports(list) => overflow(list, report_bytes).map(WorkerFrame::Reports),
            WorkerFrame::Progress(list) => {
                overflow(list, |(_, it)| progress_bytes(it)).map(WorkerFrame::Progress)
            }
            WorkerFrame::Writes(list) => {
                overflow(list, |it| it.changes.size_bytes()).map(WorkerFrame::Writes)
            }
            _ => None,
        };
        if let Some(rest) = rest {
            queue.frames.push_front((session, rest));
        }
        Poll::Ready(Some((session, frame)))
    }

    fn lock(&self) -> MutexGuard<'_, FrameQueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FrameQueueState {
    fn drop_progress(&mut self, tokens: &BTreeSet<Token>) {
        self.frames.retain_mut(|(_, frame)| {
            let WorkerFrame::Progress(list) = frame else { return true };
            list.retain(|(token, _)| !tokens.contains(token));
            !list.is_empty()
        });
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// Removes and returns the entries that do not fit in one frame.
fn overflow<T>(list: &mut Vec<T>, size: impl Fn(&T) -> usize) -> Option<Vec<T>> {
    let mut bytes = 0;
    let fitting = list.iter().take(REPORTS_MAX).take_while(|entry| {
        bytes += size(entry);
        bytes <= REPORT_BYTES_MAX
    });
    let count = fitting.count().max(1);
    (count < list.len()).then(|| list.split_off(count))
}

/// The approximate size of a frame that a heartbeat may overtake. It overtakes no other, because
/// its reply confirms that the leader has read a `Draining` frame before it.
fn bulk_bytes(frame: &WorkerFrame) -> Option<usize> {
    match frame {
        WorkerFrame::Reports(reports) => Some(reports.iter().map(report_bytes).sum()),
        WorkerFrame::Output { data, .. } | WorkerFrame::Save { data, .. } => Some(data.len()),
        WorkerFrame::Progress(list) => Some(list.iter().map(|(_, it)| progress_bytes(it)).sum()),
        WorkerFrame::Writes(list) => Some(list.iter().map(|it| it.changes.size_bytes()).sum()),
        WorkerFrame::Started(_) => Some(0),
        WorkerFrame::Hello(_) | WorkerFrame::Heartbeat { .. } | WorkerFrame::Draining => None,
    }
}

fn report_bytes(report: &AttemptReport) -> usize {
    let saved = report.saved.as_ref().map_or(0, |saved| saved.len());
    let progress = report.progress.as_deref().map_or(0, progress_bytes);
    saved + progress + report.output.len() + report.error.len() + report.tail.len()
}

fn progress_bytes(progress: &Progress) -> usize {
    progress.note.len() + progress.data.len()
}

#[cfg(test)]
mod tests {
    use dtask_core::spec::AttemptOutcome;

    use super::*;

    fn reports(tokens: &[u64], bytes: usize) -> WorkerFrame {
        let report = |token: &u64| AttemptReport {
            token: Token(*token),
            outcome: AttemptOutcome::Succeeded,
            started_at: None,
            finished_at: None,
            exit_code: None,
            retryable: false,
            output: vec![0; bytes].into(),
            error: "".into(),
            tail: Default::default(),
            again_after_ms: None,
            saved: None,
            retry_after_ms: None,
            retry_exactly: false,
            error_class: Default::default(),
            progress: None,
            not_started: false,
            suspension: None,
        };
        WorkerFrame::Reports(tokens.iter().map(report).collect())
    }

    fn heartbeat(seq: u64) -> WorkerFrame {
        WorkerFrame::Heartbeat { seq, tokens: Vec::new() }
    }

    /// The order in which the transport gets `frames` if they all have to wait.
    fn sent(frames: &[WorkerFrame]) -> Vec<WorkerFrame> {
        let outgoing = FrameQueue::default();
        assert!(frames.iter().all(|frame| outgoing.push(None, frame.clone())));
        let next = || match outgoing.poll_next(&Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => next.map(|(_, frame)| frame),
            Poll::Pending => None,
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn heartbeats_overtake_large_results_which_leave_one_by_one() {
        let large = |tokens| reports(tokens, 1 << 20);
        let sent = sent(&[large(&[1, 2]), heartbeat(1), large(&[3]), heartbeat(2)]);
        assert!(sent == [heartbeat(1), heartbeat(2), large(&[1]), large(&[2]), large(&[3])]);
    }

    #[test]
    fn many_small_results_leave_in_several_frames() {
        let tokens = Vec::from_iter(0..=REPORTS_MAX as u64);
        let (first, rest) = tokens.split_at(REPORTS_MAX);
        assert!(sent(&[reports(&tokens, 0)]) == [reports(first, 0), reports(rest, 0)]);
    }

    #[test]
    fn heartbeat_overtakes_neither_small_results_nor_a_drain() {
        let frames = [reports(&[1, 2], 100), heartbeat(1)];
        assert!(sent(&frames) == frames);
        let frames = [reports(&[1], 1 << 20), WorkerFrame::Draining, heartbeat(1)];
        assert!(sent(&frames) == frames);
    }

    #[test]
    fn waiting_progress_is_replaced_and_leaves_in_small_frames() {
        let progress = |tokens: std::ops::Range<u64>, percent| {
            let value = Progress::new(percent, "").with_data(&"1".repeat(4 << 10));
            WorkerFrame::Progress(tokens.map(|token| (Token(token), value.clone())).collect())
        };
        let frames = [progress(0..2, 1), progress(1..3, 2), progress(1..70, 3)];
        assert!(sent(&frames) == [progress(0..1, 1), progress(1..65, 3), progress(65..70, 3)]);
    }

    #[test]
    fn full_queue_refuses_a_frame() {
        let outgoing = FrameQueue::default();
        assert_eq!(
            (0..).take_while(|&seq| outgoing.push(None, heartbeat(seq))).count(),
            FRAMES_MAX
        );
    }
}
