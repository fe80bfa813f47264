//! Builds the frames that a worker sends at the end of a turn (an event-loop iteration): starts,
//! live output, progress, checkpoints, journal writes and reports.

use alloc::vec::Vec;

use super::{HeldAttempt, WorkerAttempts, end_of_output};
use crate::frame::WorkerFrame;
use crate::id::Token;
use crate::machine::Outbox;
use crate::spec::durable::JournalWritten;
use crate::tail;
use crate::time::Instant;
use crate::worker::config::{PROGRESS_PERIOD, SAVES_PER_TURN};
use crate::worker::io::Effect;
use crate::worker::updates::HandlerUpdates;

impl WorkerAttempts {
    /// Starts sending an attempt's live output from `offset`.
    pub(in crate::worker) fn follow(&mut self, token: Token, offset: u64) {
        match self.held.get_mut(&token) {
            Some(HeldAttempt::Running(running)) => {
                running.live.follow(offset);
                if running.live.has_unsent() {
                    self.unsent_output.insert(token);
                }
            }
            Some(HeldAttempt::Finished(ended)) => {
                let (_, tail) = tail::read(&ended.report.tail);
                let begin = ended.written - tail.len() as u64;
                let from = offset.clamp(begin, ended.written);
                let skip = usize::try_from(from - begin).unwrap_or(usize::MAX).min(tail.len());
                self.final_chunks.push(WorkerFrame::Output {
                    token,
                    offset: from,
                    data: tail.slice(skip..),
                    end: true,
                    attached: None,
                });
            }
            None => self.final_chunks.push(end_of_output(token, offset)),
        }
    }

    pub(in crate::worker) fn unfollow(&mut self, token: Token) {
        self.unsent_output.remove(&token);
        if let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token) {
            running.live.unfollow();
        }
    }

    /// The frame that announces newly started handlers that are still running.
    pub(in crate::worker) fn take_started(&mut self) -> Option<WorkerFrame> {
        let list: Vec<_> = self
            .started
            .drain(..)
            .filter_map(|token| match self.held.get(&token)? {
                HeldAttempt::Running(running) => Some((token, running.started_at?)),
                HeldAttempt::Finished(_) => None,
            })
            .collect();
        (!list.is_empty()).then_some(WorkerFrame::Started(list))
    }

    /// Sends finished attempts' final output and, if `running` is set, a chunk of each running one.
    pub(in crate::worker) fn take_output(
        &mut self,
        running: bool,
        mut send: impl FnMut(WorkerFrame),
    ) {
        self.final_chunks.drain(..).for_each(&mut send);
        if !running {
            return;
        }
        let held = &mut self.held;
        self.unsent_output.retain(|&token| {
            let Some(HeldAttempt::Running(running)) = held.get_mut(&token) else { return false };
            if let Some(chunk) = running.live.next_chunk() {
                let (offset, data) = (chunk.offset, chunk.data);
                send(WorkerFrame::Output { token, offset, data, end: false, attached: None });
            }
            running.live.has_unsent()
        });
    }

    pub(in crate::worker) fn record_update(
        &mut self,
        token: Token,
        update: impl FnOnce(&mut HandlerUpdates),
    ) {
        if let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token) {
            update(running.updates.get_or_insert_default());
            self.unsent_updates.insert(token);
        }
    }

    /// Passes each answer to its handler, unless it is a duplicate or the handler has ended.
    pub(in crate::worker) fn written(
        &mut self,
        answers: Vec<JournalWritten>,
        out: &mut Outbox<Effect>,
    ) {
        for JournalWritten { token, sequence, result } in answers {
            if let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token)
                && running.held_report.is_none()
                && running.updates.as_mut().is_some_and(|updates| updates.end_write(sequence))
            {
                out.push(Effect::Written { token, result });
            }
        }
    }

    /// Sends the journal writes, and the checkpoints and the progress that are due. A delayed
    /// checkpoint sets no deadline, because the next heartbeat is soon enough.
    pub(in crate::worker) fn take_updates(
        &mut self,
        now: Instant,
        mut send: impl FnMut(WorkerFrame),
    ) {
        let (mut progress, mut writes, mut saves) = (Vec::new(), Vec::new(), 0);
        self.is_progress_delayed = false;
        self.unsent_updates.retain(|&token| {
            let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token) else {
                return false;
            };
            let is_lost = running.is_lost();
            let Some(updates) = &mut running.updates else { return false };
            writes.extend(updates.take_write().filter(|_| !is_lost));
            if saves < SAVES_PER_TURN
                && let Some(data) = updates.take_save(now)
            {
                saves += 1;
                send(WorkerFrame::Save { token, data });
            }
            if now >= self.progress_at {
                progress.extend(updates.take_progress().map(|progress| (token, progress)));
            }
            self.is_progress_delayed |= updates.has_unsent_progress();
            updates.has_unsent()
        });
        if !writes.is_empty() {
            send(WorkerFrame::Writes(writes));
        }
        if !progress.is_empty() {
            self.progress_at = now + PROGRESS_PERIOD;
            send(WorkerFrame::Progress(progress));
        }
    }

    /// When the progress that [`Self::take_updates`] has delayed is due.
    pub(in crate::worker) fn progress_due(&self) -> Option<Instant> {
        self.is_progress_delayed.then_some(self.progress_at)
    }

    /// The frame with the reports that were not sent in this session. It can exceed the size of a
    /// message. The host splits it as it sends, so a backlog takes one place in the host's queue.
    pub(in crate::worker) fn take_reports(&mut self) -> Option<WorkerFrame> {
        let list: Vec<_> = self
            .finished
            .drain(..)
            .filter_map(|token| match self.held.get_mut(&token)? {
                HeldAttempt::Finished(ended) => {
                    (!core::mem::replace(&mut ended.sent, true)).then(|| ended.report.clone())
                }
                HeldAttempt::Running(_) => None,
            })
            .collect();
        (!list.is_empty()).then_some(WorkerFrame::Reports(list))
    }
}
