//! Manages the readers of attached attempts (P7.9).
//!
//! A connected reader can be arbitrarily slow. An absent reader has `READER_WAIT` to connect, after
//! which the attempt continues unattached and a later reader sees a gap. That timer runs only while
//! the worker has a session.

use super::{HeldAttempt, WorkerAttempts};
use crate::frame::{AttachedChunk, WorkerFrame};
use crate::id::Token;
use crate::machine::Outbox;
use crate::time::Instant;
use crate::worker::attached::{AttachedOutput, SendWindow};
use crate::worker::attempt::RunningAttempt;
use crate::worker::config::READER_WAIT;
use crate::worker::io::Effect;

impl WorkerAttempts {
    /// Starts buffering an attempt's output for a reader. `now` is set if there is a session.
    pub(in crate::worker) fn attach(&mut self, token: Token, now: Option<Instant>) {
        if let Some(running) = running(&mut self.held, token) {
            let (written, weight) = (running.live.written(), running.live.total_cost());
            running.attached.get_or_insert_with(|| AttachedOutput::new(written, weight, now));
            self.attached.insert(token);
        }
    }

    /// Handles a reader that connects and resumes at `offset`.
    pub(in crate::worker) fn follow_attached(
        &mut self,
        token: Token,
        offset: u64,
        out: &mut Outbox<Effect>,
    ) {
        self.attach(token, None);
        if let Some(attached) = running(&mut self.held, token).and_then(|r| r.attached.as_mut()) {
            attached.follow(offset);
            out.push(Effect::AllowOutput { token, cost_limit: attached.allowed() });
        }
    }

    /// Handles a reader that disconnects. It may return.
    pub(in crate::worker) fn unfollow_attached(
        &mut self,
        now: Instant,
        token: Token,
        out: &mut Outbox<Effect>,
    ) {
        let Some(running) = running(&mut self.held, token) else { return };
        if let Some(attached) = &mut running.attached {
            attached.unfollow(Some(now));
        }
        if running.is_stopping() {
            self.detach_if_unread(token, out);
        }
    }

    /// Handles the reader's acknowledgement of all output before `offset`.
    pub(in crate::worker) fn on_output_acked(
        &mut self,
        token: Token,
        offset: u64,
        out: &mut Outbox<Effect>,
    ) {
        let Some(running) = running(&mut self.held, token) else { return };
        let Some(attached) = &mut running.attached else { return };
        attached.acknowledge(offset);
        out.push(Effect::AllowOutput { token, cost_limit: attached.allowed() });
        if !attached.has_unacked()
            && let Some(report) = running.held_report.take()
        {
            self.close(token, report);
        }
    }

    /// The earliest time at which the wait for an absent reader ends.
    pub(super) fn next_reader_timeout(&self) -> Option<Instant> {
        let attached = self.attached.iter().filter_map(|token| match self.held.get(token) {
            Some(HeldAttempt::Running(running)) => running.attached.as_ref(),
            Some(HeldAttempt::Finished(_)) | None => None,
        });
        attached
            .filter_map(|attached| attached.no_reader_since)
            .min()
            .map(|since| since + READER_WAIT)
    }

    /// Detaches the attempts whose readers did not connect in time.
    pub(super) fn expire_readers(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        while self.next_reader_timeout().is_some_and(|at| at <= now) {
            let late = self.attached.iter().copied().find(|token| {
                let Some(HeldAttempt::Running(running)) = self.held.get(token) else {
                    return false;
                };
                let since = running.attached.as_ref().and_then(|attached| attached.no_reader_since);
                since.is_some_and(|since| since + READER_WAIT <= now)
            });
            let Some(token) = late else { return };
            self.detach_if_unread(token, out);
        }
    }

    /// Detaches an attempt without a reader, which unblocks the handler and releases a held report.
    pub(super) fn detach_if_unread(&mut self, token: Token, out: &mut Outbox<Effect>) {
        let Some(running) = running(&mut self.held, token) else { return };
        if running.attached.take_if(|attached| !attached.has_reader()).is_none() {
            return;
        }
        self.attached.remove(&token);
        out.push(Effect::AllowOutput { token, cost_limit: u64::MAX });
        if let Some(report) = running.held_report.take() {
            self.close(token, report);
        }
    }

    /// Sends output to attached readers, as far as their windows allow.
    pub(in crate::worker) fn take_attached(&mut self, mut send: impl FnMut(WorkerFrame)) {
        let window = SendWindow::of(self.attached.len());
        for &token in &self.attached {
            let Some(running) = running(&mut self.held, token) else { continue };
            let Some(attached) = &mut running.attached else { continue };
            let retained_from = attached.retained_from();
            attached.send(window, |chunk| {
                let attached = Some(AttachedChunk { pipe: chunk.pipe, retained_from });
                let (offset, data) = (chunk.offset, chunk.data);
                send(WorkerFrame::Output { token, offset, data, end: false, attached });
            });
        }
    }
}

fn running(
    held: &mut alloc::collections::BTreeMap<Token, HeldAttempt>,
    token: Token,
) -> Option<&mut RunningAttempt> {
    match held.get_mut(&token)? {
        HeldAttempt::Running(running) => Some(running),
        HeldAttempt::Finished(_) => None,
    }
}
