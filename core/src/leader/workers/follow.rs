//! Live output on its way from workers to readers (P7.9): by (token, offset), so that a reader
//! goes on anywhere after a failover. Nothing of it is kept here.
//!
//! A reader that the output waits for is *attached*: it gets its pieces apart from all others, and
//! what it has is told to the worker. Others get what there is while it lasts.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::ask::Reply;
use crate::effect::Effect;
use crate::frame::{Kept, LeaderFrame, Pipe};
use crate::id::{RecordRef, Ticket, Token};
use crate::machine::Outbox;
use crate::tail;

/// The readers of one leadership.
#[derive(Debug, Default)]
pub(super) struct Follow {
    readers: BTreeMap<Ticket, Reader>,
    /// Readers of an attempt that is open.
    watched: BTreeMap<Token, Vec<Ticket>>,
    /// Readers of a run whose next attempt has not opened yet.
    awaiting: BTreeMap<RecordRef, Vec<Ticket>>,
}

#[derive(Debug)]
struct Reader {
    token: Option<Token>,
    target: RecordRef,
    /// Everything before this was sent to the reader.
    next: u64,
    /// The output waits for it, and it has everything before this.
    taken: Option<u64>,
}

/// A piece of a worker's output.
#[derive(Clone, Copy, Debug)]
pub(super) struct Said<'a> {
    /// Where it begins.
    pub(super) offset: u64,
    /// What was written.
    pub(super) data: &'a Bytes,
    /// For attached readers.
    pub(super) attached: Option<Kept>,
}

impl Follow {
    /// Whether nobody reads.
    pub(super) fn is_empty(&self) -> bool {
        self.readers.is_empty()
    }

    /// Adds a reader of an open attempt. Its worker is to be told [`Follow::signs`].
    pub(super) fn watch(
        &mut self,
        ticket: Ticket,
        target: RecordRef,
        token: Token,
        (offset, attached): (u64, bool),
    ) {
        let taken = attached.then_some(offset);
        self.readers.insert(ticket, Reader { token: Some(token), target, next: offset, taken });
        self.watched.entry(token).or_default().push(ticket);
    }

    /// Adds a reader of a run that waits for its attempt.
    pub(super) fn wait(
        &mut self,
        ticket: Ticket,
        target: RecordRef,
        (offset, attached): (u64, bool),
    ) {
        let taken = attached.then_some(offset);
        self.readers.insert(ticket, Reader { token: None, target, next: offset, taken });
        self.awaiting.entry(target).or_default().push(ticket);
    }

    /// An attempt opened: those who waited for it read it.
    pub(super) fn opened(&mut self, target: RecordRef, token: Token) {
        let Some(tickets) = self.awaiting.remove(&target) else { return };
        for ticket in &tickets {
            if let Some(reader) = self.readers.get_mut(ticket) {
                reader.token = Some(token);
            }
        }
        self.watched.insert(token, tickets);
    }

    /// What the worker of an attempt is to be told when somebody reads it: also one that has just
    /// connected again.
    pub(super) fn signs(&self, token: Token) -> impl Iterator<Item = LeaderFrame> {
        let readers = |attached| {
            let tickets = self.watched.get(&token).into_iter().flatten();
            let readers = tickets.filter_map(|ticket| self.readers.get(ticket));
            readers.filter(move |reader| reader.taken.is_some() == attached)
        };
        let begin = |attached| {
            let offset = readers(attached).map(|reader| reader.next).min();
            offset.map(|offset| LeaderFrame::Follow { token, offset, attached })
        };
        [begin(false), begin(true), self.taken_by_all(token)].into_iter().flatten()
    }

    /// An attached reader has everything before `offset`. Returns what to tell its worker, if that
    /// is news.
    pub(super) fn taken(&mut self, ticket: Ticket, offset: u64) -> Option<(Token, LeaderFrame)> {
        let reader = self.readers.get_mut(&ticket)?;
        let taken = reader.taken.as_mut()?;
        // More than it was sent it cannot have.
        let has = offset.min(reader.next);
        if has <= *taken {
            return None;
        }
        *taken = has;
        let token = reader.token?;
        Some((token, self.taken_by_all(token)?))
    }

    fn taken_by_all(&self, token: Token) -> Option<LeaderFrame> {
        let tickets = self.watched.get(&token)?;
        let taken = tickets.iter().filter_map(|ticket| self.readers.get(ticket)?.taken);
        taken.min().map(|offset| LeaderFrame::Taken { token, offset })
    }

    /// The worker said what its handler wrote. Each reader gets what it does not have yet: the
    /// worker may have begun anew for another reader.
    pub(super) fn output(&mut self, token: Token, said: Said<'_>, out: &mut Outbox<Effect>) {
        let Said { offset, data, attached } = said;
        let end = offset.saturating_add(data.len() as u64);
        for ticket in self.watched.get(&token).into_iter().flatten() {
            let Some(reader) = self.readers.get_mut(ticket) else { continue };
            if end <= reader.next || reader.taken.is_some() != attached.is_some() {
                continue;
            }
            // Upholds S28. This piece was under way to another reader when this one came. The worker
            // has been asked to begin at `next`, and can.
            if attached.is_some_and(|kept| kept.from <= reader.next && reader.next < offset) {
                continue;
            }
            // Another piece beyond `next` means that the worker has lost what was between.
            let from = reader.next.max(offset);
            let piece = data.slice(usize::try_from(from - offset).unwrap_or(data.len())..);
            // A byte of it would keep a megabyte, and be weighed as one byte.
            let piece = if from > offset { Bytes::copy_from_slice(&piece) } else { piece };
            reader.next = end;
            let stderr = attached.is_some_and(|kept| kept.pipe == Pipe::Stderr);
            let reply = Reply::Output { token, offset: from, data: piece, end: false, stderr };
            out.push(Effect::Answer { ticket: *ticket, reply });
        }
    }

    /// The attempt has ended; `tail` is final.
    pub(super) fn closed(&mut self, token: Token, tail: &Bytes, out: &mut Outbox<Effect>) {
        for ticket in self.watched.remove(&token).unwrap_or_default() {
            if let Some(reader) = self.readers.remove(&ticket) {
                let place = (reader.next, reader.taken.is_some());
                out.push(last_piece(ticket, token, tail, place));
            }
        }
    }

    /// The run ended without another attempt: nothing will come.
    pub(super) fn finished(&mut self, target: RecordRef, out: &mut Outbox<Effect>) {
        for ticket in self.awaiting.remove(&target).unwrap_or_default() {
            if let Some(reader) = self.readers.remove(&ticket) {
                let place = (reader.next, reader.taken.is_some());
                out.push(last_piece(ticket, Token(0), &Bytes::new(), place));
            }
        }
    }

    /// A reader has gone. Returns its attempt, and what to tell the worker about those who are left.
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
        let attached = reader.taken.is_some();
        let like = |other: &Ticket| {
            self.readers.get(other).is_some_and(|other| other.taken.is_some() == attached)
        };
        let left = tickets.iter().any(like);
        if tickets.is_empty() {
            self.watched.remove(&token);
        }
        let frame = match (left, attached) {
            (false, _) => LeaderFrame::Unfollow { token, attached },
            // What the others have, the worker was not told while this one lagged behind.
            (true, true) => self.taken_by_all(token)?,
            (true, false) => return None,
        };
        Some((token, frame))
    }

    /// Everybody who reads, when leadership ends.
    pub(super) fn into_readers(self) -> impl Iterator<Item = Ticket> {
        self.readers.into_keys()
    }
}

/// The last piece for a reader that has everything before `next`: what was kept behind that. One that
/// is attached gets no more, since a tail does not tell stdout from stderr; its last piece says by its
/// offset where the output ended.
pub(super) fn last_piece(
    ticket: Ticket,
    token: Token,
    tail: &Bytes,
    (next, attached): (u64, bool),
) -> Effect {
    let (begin, kept) = tail::read(tail);
    let end = begin + kept.len() as u64;
    let offset = if attached { end } else { begin }.max(next);
    let skip = usize::try_from(offset - begin).unwrap_or(usize::MAX).min(kept.len());
    let data = kept.slice(skip..);
    Effect::Answer {
        ticket,
        reply: Reply::Output { token, offset, data, end: true, stderr: false },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Serial, Slot};

    #[test]
    fn a_worker_hears_what_the_others_have_when_a_reader_that_lagged_is_gone() {
        let (token, target) = (Token(1), RecordRef { slot: Slot(0), serial: Serial(1) });
        let (dead, alive) = (Ticket(1), Ticket(2));
        let mut follow = Follow::default();
        follow.watch(dead, target, token, (0, true));
        follow.watch(alive, target, token, (0, true));
        let data = Bytes::from_static(b"0123456789");
        let said =
            Said { offset: 0, data: &data, attached: Some(Kept { pipe: Pipe::Stdout, from: 0 }) };
        follow.output(token, said, &mut Outbox::new());
        let taken = |offset| Some((token, LeaderFrame::Taken { token, offset }));
        assert_eq!(follow.taken(alive, 10), taken(0));
        assert_eq!(follow.abandon(dead), taken(10));
        let over = LeaderFrame::Unfollow { token, attached: true };
        assert_eq!(follow.abandon(alive), Some((token, over)));
    }
}
