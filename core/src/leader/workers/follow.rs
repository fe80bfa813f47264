//! Relays live output from workers to readers without storing it (P7.9). Positions are a fencing
//! token and an offset, so a reader can resume on any node after a failover.
//!
//! An *attached* reader applies backpressure: it gets its own chunks, and its progress is reported
//! to the worker. Other readers get whatever output the worker still has.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::api::Reply;
use crate::effect::Effect;
use crate::frame::{AttachedChunk, LeaderFrame, Pipe};
use crate::id::{RecordRef, Ticket, Token};
use crate::limits::OUTPUT_TAIL_BYTES_MAX;
use crate::machine::Outbox;
use crate::tail;

/// The clients that follow live output, indexed by the attempt or run that they follow.
#[derive(Debug, Default)]
pub(super) struct OutputRelay {
    readers: BTreeMap<Ticket, OutputReader>,
    /// The readers of each open attempt.
    watched: BTreeMap<Token, Vec<Ticket>>,
    /// The readers of each run whose next attempt has not started yet.
    awaiting: BTreeMap<RecordRef, Vec<Ticket>>,
}

/// One client's position in the output of a run.
#[derive(Debug)]
struct OutputReader {
    token: Option<Token>,
    target: RecordRef,
    /// The offset up to which output was sent to the reader.
    next: u64,
    /// The offset up to which an attached reader has consumed output. `None` for other readers.
    consumed: Option<u64>,
}

impl OutputReader {
    const fn position(&self) -> ReaderPosition {
        ReaderPosition { offset: self.next, attached: self.consumed.is_some() }
    }
}

/// Where a reader continues in the output of an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaderPosition {
    /// The offset of the first byte that the reader lacks.
    pub(crate) offset: u64,
    /// The reader applies backpressure to the worker.
    pub(crate) attached: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OutputChunk<'a> {
    pub(super) offset: u64,
    pub(super) data: &'a Bytes,
    /// Set if the chunk is meant for attached readers.
    pub(super) attached: Option<AttachedChunk>,
}

impl OutputRelay {
    pub(super) fn is_empty(&self) -> bool {
        self.readers.is_empty()
    }

    /// Adds a reader of an open attempt. Send [`Self::subscriptions`] to its worker afterwards.
    pub(super) fn watch(
        &mut self,
        ticket: Ticket,
        target: RecordRef,
        token: Token,
        ReaderPosition { offset, attached }: ReaderPosition,
    ) {
        let consumed = attached.then_some(offset);
        self.readers
            .insert(ticket, OutputReader { token: Some(token), target, next: offset, consumed });
        self.watched.entry(token).or_default().push(ticket);
    }

    pub(super) fn wait(
        &mut self,
        ticket: Ticket,
        target: RecordRef,
        ReaderPosition { offset, attached }: ReaderPosition,
    ) {
        let consumed = attached.then_some(offset);
        self.readers.insert(ticket, OutputReader { token: None, target, next: offset, consumed });
        self.awaiting.entry(target).or_default().push(ticket);
    }

    /// Moves the readers that wait for `target` to its new attempt.
    pub(super) fn opened(&mut self, target: RecordRef, token: Token) {
        let Some(tickets) = self.awaiting.remove(&target) else { return };
        for ticket in &tickets {
            if let Some(reader) = self.readers.get_mut(ticket) {
                reader.token = Some(token);
            }
        }
        self.watched.insert(token, tickets);
    }

    /// The frames that make a worker send an attempt's output, also after a reconnection.
    pub(super) fn subscriptions(&self, token: Token) -> impl Iterator<Item = LeaderFrame> {
        let readers = |attached| {
            let tickets = self.watched.get(&token).into_iter().flatten();
            let readers = tickets.filter_map(|ticket| self.readers.get(ticket));
            readers.filter(move |reader| reader.consumed.is_some() == attached)
        };
        let begin = |attached| {
            let offset = readers(attached).map(|reader| reader.next).min();
            offset.map(|offset| LeaderFrame::Follow { token, offset, attached })
        };
        [begin(false), begin(true), self.consumed_by_all(token)].into_iter().flatten()
    }

    /// Records an attached reader's progress. If it has advanced, returns the frame for the worker.
    pub(super) fn on_consumed(
        &mut self,
        ticket: Ticket,
        offset: u64,
    ) -> Option<(Token, LeaderFrame)> {
        let reader = self.readers.get_mut(&ticket)?;
        let taken = reader.consumed.as_mut()?;
        // A reader cannot have consumed more than it was sent.
        let has = offset.min(reader.next);
        if has <= *taken {
            return None;
        }
        *taken = has;
        let token = reader.token?;
        Some((token, self.consumed_by_all(token)?))
    }

    fn consumed_by_all(&self, token: Token) -> Option<LeaderFrame> {
        let tickets = self.watched.get(&token)?;
        let taken = tickets.iter().filter_map(|ticket| self.readers.get(ticket)?.consumed);
        taken.min().map(|offset| LeaderFrame::Taken { token, offset })
    }

    /// Forwards a chunk. Each reader gets only the part that it lacks, because the worker may have
    /// rewound for another reader.
    pub(super) fn output(
        &mut self,
        token: Token,
        chunk: OutputChunk<'_>,
        out: &mut Outbox<Effect>,
    ) {
        let OutputChunk { offset, data, attached } = chunk;
        let end = offset.saturating_add(data.len() as u64);
        for ticket in self.watched.get(&token).into_iter().flatten() {
            let Some(reader) = self.readers.get_mut(ticket) else { continue };
            if end <= reader.next || reader.consumed.is_some() != attached.is_some() {
                continue;
            }
            // Upholds S28. This chunk was in flight for another reader when this one arrived. The
            // worker was asked to rewind to `next`, and still has that output.
            let least_kept = end.saturating_sub(OUTPUT_TAIL_BYTES_MAX as u64);
            let retained_from = attached.map_or(least_kept, |kept| kept.retained_from);
            if (retained_from..offset).contains(&reader.next) {
                continue;
            }
            // Any other chunk beyond `next` means that the worker has lost the output in between.
            let from = reader.next.max(offset);
            let piece = data.slice(usize::try_from(from - offset).unwrap_or(data.len())..);
            // A small slice would keep the whole buffer alive, but be charged only its own length.
            let piece = if from > offset { Bytes::copy_from_slice(&piece) } else { piece };
            reader.next = end;
            let stderr = attached.is_some_and(|kept| kept.pipe == Pipe::Stderr);
            let reply = Reply::Output { token, offset: from, data: piece, end: false, stderr };
            out.push(Effect::Reply { ticket: *ticket, reply });
        }
    }

    /// Ends the streams of a finished attempt with the rest of its final `tail`.
    pub(super) fn closed(&mut self, token: Token, tail: &Bytes, out: &mut Outbox<Effect>) {
        for ticket in self.watched.remove(&token).unwrap_or_default() {
            if let Some(reader) = self.readers.remove(&ticket) {
                out.push(final_chunk(ticket, token, tail, reader.position()));
            }
        }
    }

    /// Ends the streams of readers whose run finished without another attempt.
    pub(super) fn finished(&mut self, target: RecordRef, out: &mut Outbox<Effect>) {
        for ticket in self.awaiting.remove(&target).unwrap_or_default() {
            if let Some(reader) = self.readers.remove(&ticket) {
                out.push(final_chunk(ticket, Token(0), &Bytes::new(), reader.position()));
            }
        }
    }

    pub(super) fn abandon(&mut self, ticket: Ticket) -> Option<(Token, LeaderFrame)> {
        let reader = self.readers.remove(&ticket)?;
        let Some(token) = reader.token else {
            if let Some(tickets) = self.awaiting.get_mut(&reader.target) {
                tickets.retain(|other| *other != ticket);
                if tickets.is_empty() {
                    self.awaiting.remove(&reader.target);
                }
            }
            return None;
        };
        let tickets = self.watched.get_mut(&token)?;
        tickets.retain(|other| *other != ticket);
        let attached = reader.consumed.is_some();
        let like = |other: &Ticket| {
            self.readers.get(other).is_some_and(|other| other.consumed.is_some() == attached)
        };
        let left = tickets.iter().any(like);
        if tickets.is_empty() {
            self.watched.remove(&token);
        }
        let frame = match (left, attached) {
            (false, _) => LeaderFrame::Unfollow { token, attached },
            // This reader may have been the slowest, so the worker needs the others' progress.
            (true, true) => self.consumed_by_all(token)?,
            (true, false) => return None,
        };
        Some((token, frame))
    }

    pub(super) fn into_readers(self) -> impl Iterator<Item = Ticket> {
        self.readers.into_keys()
    }
}

/// The final chunk for a reader at offset `next`: the part of `tail` after that offset. An attached
/// reader gets only the end offset, because a tail does not separate stdout from stderr.
pub(super) fn final_chunk(
    ticket: Ticket,
    token: Token,
    tail: &Bytes,
    ReaderPosition { offset: next, attached }: ReaderPosition,
) -> Effect {
    let (begin, kept) = tail::read(tail);
    let end = begin + kept.len() as u64;
    let offset = if attached { end } else { begin }.max(next);
    let skip = usize::try_from(offset - begin).unwrap_or(usize::MAX).min(kept.len());
    let data = kept.slice(skip..);
    Effect::Reply { ticket, reply: Reply::Output { token, offset, data, end: true, stderr: false } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Serial, Slot};

    #[test]
    fn worker_gets_the_remaining_progress_when_the_slowest_reader_leaves() {
        let (token, target) = (Token(1), RecordRef { slot: Slot(0), serial: Serial(1) });
        let (dead, alive) = (Ticket(1), Ticket(2));
        let mut follow = OutputRelay::default();
        let start = ReaderPosition { offset: 0, attached: true };
        follow.watch(dead, target, token, start);
        follow.watch(alive, target, token, start);
        let data = Bytes::from_static(b"0123456789");
        let chunk = OutputChunk {
            offset: 0,
            data: &data,
            attached: Some(AttachedChunk { pipe: Pipe::Stdout, retained_from: 0 }),
        };
        follow.output(token, chunk, &mut Outbox::new());
        let taken = |offset| Some((token, LeaderFrame::Taken { token, offset }));
        assert_eq!(follow.on_consumed(alive, 10), taken(0));
        assert_eq!(follow.abandon(dead), taken(10));
        let over = LeaderFrame::Unfollow { token, attached: true };
        assert_eq!(follow.abandon(alive), Some((token, over)));
    }
}
