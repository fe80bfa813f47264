//! S92 for the output that a worker sends to attached readers: no byte is late or skipped, and
//! small writes do not each cost a frame (P7.9).

use std::collections::BTreeMap;

use dtask_core::frame::{LeaderFrame, Pipe, WorkerFrame};
use dtask_core::id::Token;
use dtask_core::worker::Effect;
use dtask_core::worker::config::ATTACHED_CHUNK_BYTES;

use super::attempt::{AttemptModel, Reader};
use crate::check::{Verdict, hold};

#[derive(Debug, Default)]
pub(super) struct OutputStreams {
    /// For each attached reader: the next offset to send, and the ends of the chunks in flight.
    attached: BTreeMap<Token, (u64, Vec<u64>)>,
}

impl OutputStreams {
    pub(super) fn on_frame(&mut self, frame: &LeaderFrame) {
        match *frame {
            LeaderFrame::Follow { token, offset, attached: true } => {
                self.attached.insert(token, (offset, Vec::new()));
            }
            LeaderFrame::Taken { token, offset } => {
                self.attached.entry(token).and_modify(|it| it.1.retain(|end| *end > offset));
            }
            _ => {}
        }
    }

    /// Checks the effects that end an event-loop iteration.
    pub(super) fn check_turn(
        &mut self,
        attempts: &BTreeMap<Token, AttemptModel>,
        effects: &[Effect],
    ) -> Verdict {
        let mut chunks: Vec<(Token, Pipe, u64, u64)> = Vec::new();
        for effect in effects {
            if let Effect::Send { frame, .. } = effect
                && let WorkerFrame::Output { token, offset, data, attached: Some(it), .. } = frame
            {
                chunks.push((*token, it.pipe, *offset, offset + data.len() as u64));
            }
        }
        self.attached.retain(|token, _| {
            attempts.get(token).is_some_and(|it| it.reader == Reader::Connected)
        });
        for (token, (next, in_flight)) in &mut self.attached {
            let (written, consumed) =
                (attempts[token].printed.len() as u64, attempts[token].consumed);
            let must_wait = !in_flight.is_empty() && written.saturating_sub(*next) < 64 << 10;
            let mut before = None;
            for &(_, pipe, offset, end) in chunks.iter().filter(|it| it.0 == *token) {
                let could_join = before.replace((pipe, offset)).is_some_and(|(earlier, from)| {
                    earlier == pipe && end - from <= ATTACHED_CHUNK_BYTES as u64
                });
                let continues = (*next..=consumed.max(*next)).contains(&offset) && offset < end;
                let is_due = continues && !must_wait && !could_join;
                hold!("S92", is_due, "{token} sends {chunks:?} from {next}");
                *next = end;
                in_flight.push(end);
            }
            // The attached attempts share a window of 512 frames and 4 MiB.
            let is_full = || {
                let sharing = attempts.values().filter(|it| it.reader != Reader::None).count();
                in_flight.len() >= (512 / sharing).min(100)
                    || next.saturating_sub(consumed) >= (4 << 20) / sharing as u64
            };
            let is_done = consumed.max(*next) >= written || must_wait || is_full();
            hold!("S92", is_done, "{token} has sent {next} of {written} bytes");
        }
        Ok(())
    }
}
