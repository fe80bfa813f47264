//! Builds the frames that a worker sends at the end of a turn (an event-loop iteration): starts,
//! live output, progress, checkpoints and reports.

use alloc::vec::Vec;

use super::{Attempts, Held, end_of_output};
use crate::frame::{Report, WorkerFrame};
use crate::id::Token;
use crate::tail;
use crate::time::Instant;
use crate::worker::config::{REPORT_BYTES_PER_FRAME, REPORTS_PER_FRAME, SAVES_PER_TURN};
use crate::worker::said::Said;

impl Attempts {
    /// Starts sending an attempt's live output from `offset`.
    pub(in crate::worker) fn follow(&mut self, token: Token, offset: u64) {
        match self.held.get_mut(&token) {
            Some(Held::Running(running)) => {
                running.live.follow(offset);
                if running.live.is_owing() {
                    self.owing.insert(token);
                }
            }
            Some(Held::Ended(ended)) => {
                let (_, tail) = tail::read(&ended.report.tail);
                let begin = ended.written - tail.len() as u64;
                let from = offset.clamp(begin, ended.written);
                let skip = usize::try_from(from - begin).unwrap_or(usize::MAX).min(tail.len());
                self.last_pieces.push(WorkerFrame::Output {
                    token,
                    offset: from,
                    data: tail.slice(skip..),
                    end: true,
                    attached: None,
                });
            }
            None => self.last_pieces.push(end_of_output(token, offset)),
        }
    }

    /// Stops sending an attempt's live output.
    pub(in crate::worker) fn unfollow(&mut self, token: Token) {
        self.owing.remove(&token);
        if let Some(Held::Running(running)) = self.held.get_mut(&token) {
            running.live.unfollow();
        }
    }

    /// The frame that announces newly started handlers that are still running.
    pub(in crate::worker) fn take_started(&mut self) -> Option<WorkerFrame> {
        let list: Vec<_> = self
            .started
            .drain(..)
            .filter_map(|token| match self.held.get(&token)? {
                Held::Running(running) => Some((token, running.started_at?)),
                Held::Ended(_) => None,
            })
            .collect();
        (!list.is_empty()).then_some(WorkerFrame::Started(list))
    }

    /// Sends the final output of finished attempts and, if `running` is set, one chunk for each
    /// running attempt.
    pub(in crate::worker) fn take_output(
        &mut self,
        running: bool,
        mut send: impl FnMut(WorkerFrame),
    ) {
        self.last_pieces.drain(..).for_each(&mut send);
        if !running {
            return;
        }
        let held = &mut self.held;
        self.owing.retain(|&token| {
            let Some(Held::Running(running)) = held.get_mut(&token) else { return false };
            if let Some(piece) = running.live.next_piece() {
                let (offset, data) = (piece.offset, piece.data);
                send(WorkerFrame::Output { token, offset, data, end: false, attached: None });
            }
            running.live.is_owing()
        });
    }

    /// Records a handler's progress or checkpoint.
    pub(in crate::worker) fn say(&mut self, token: Token, say: impl FnOnce(&mut Said)) {
        if let Some(Held::Running(running)) = self.held.get_mut(&token) {
            say(running.said.get_or_insert_default());
            self.saying.insert(token);
        }
    }

    /// Sends the checkpoints that are due and, if a heartbeat is being sent, new progress. A
    /// delayed checkpoint sets no deadline, because the next heartbeat is soon enough.
    pub(in crate::worker) fn take_said(
        &mut self,
        now: Instant,
        beat: bool,
        mut send: impl FnMut(WorkerFrame),
    ) {
        let (mut progress, mut saves) = (Vec::new(), 0);
        self.saying.retain(|&token| {
            let Some(Held::Running(running)) = self.held.get_mut(&token) else { return false };
            let Some(said) = &mut running.said else { return false };
            if saves < SAVES_PER_TURN
                && let Some(data) = said.take_save(now)
            {
                saves += 1;
                send(WorkerFrame::Save { token, data });
            }
            if beat {
                progress.extend(said.take_progress().map(|progress| (token, progress)));
            }
            said.is_owing()
        });
        if !progress.is_empty() {
            send(WorkerFrame::Progress(progress));
        }
    }

    /// Sends the reports that were not sent in this session, in frames of limited size.
    pub(in crate::worker) fn take_reports(&mut self, mut send: impl FnMut(WorkerFrame)) {
        let (mut frame, mut bytes) = (Vec::new(), 0);
        for token in self.ended.drain(..) {
            let Some(Held::Ended(ended)) = self.held.get_mut(&token) else { continue };
            if ended.sent {
                continue;
            }
            ended.sent = true;
            let size = size_of_report(&ended.report);
            if frame.len() >= REPORTS_PER_FRAME
                || (bytes + size > REPORT_BYTES_PER_FRAME && !frame.is_empty())
            {
                send(WorkerFrame::Reports(core::mem::take(&mut frame)));
                bytes = 0;
            }
            bytes += size;
            frame.push(ended.report.clone());
        }
        if !frame.is_empty() {
            send(WorkerFrame::Reports(frame));
        }
    }
}

fn size_of_report(report: &Report) -> usize {
    let saved = report.saved.as_ref().map_or(0, bytes::Bytes::len);
    64 + saved + report.output.len() + report.error.len() + report.tail.len()
}
