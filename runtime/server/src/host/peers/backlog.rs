//! Keeps Raft working while large entries occupy a slow link to a follower.
//!
//! Heartbeats and vitals wait behind the entries, so the follower would lose its leader. They
//! therefore use the vote stream meanwhile. Raft also repeats an unanswered append on every
//! heartbeat response, which would fill the link, so those are dropped. Raft tolerates both (P3.8).

use std::time::Duration;

use dtask_client::net::Activity;
use dtask_core::consensus::RaftMessage;
use tokio::time::Instant;

/// raft-rs's numbers of `MsgAppend` and `MsgHeartbeat`.
const APPEND: u8 = 3;
pub(super) const HEARTBEAT: u8 = 8;

/// The stream counts as busy for this long after bulk data has moved on it.
const BUSY: Duration = Duration::from_secs(1);
/// A queued append shows as activity within this time, unless the stream is broken.
const PICKUP: Duration = Duration::from_millis(500);
/// The shortest time between copies. A busy leader sends a heartbeat for every read.
const COPY_PERIOD: Duration = Duration::from_millis(90);
/// Repeating an append with fewer bytes of entries costs little.
const LARGE_BYTES: usize = 16 << 10;
/// An append is repeated even on a busy stream once it would have crossed a link of 256 kbit/s,
/// because its response may have been lost.
const SLOWEST_BYTES_PER_SECOND: f64 = 32_000.0;

/// The state of one follower's log stream.
pub(super) struct LogStreamState {
    activity: Activity,
    next_copy: Instant,
    last_large: Option<LargeAppend>,
}

struct LargeAppend {
    term: u64,
    /// The index before its entries.
    index: u64,
    /// The stream's [`Activity::generation`] when it was queued.
    generation: u64,
    queued_at: Instant,
    repeat_at: Instant,
}

impl LogStreamState {
    pub(super) fn new(activity: Activity) -> Self {
        Self { activity, next_copy: Instant::now(), last_large: None }
    }

    /// Whether bulk data is moving on the stream.
    pub(super) fn is_busy(&self) -> bool {
        self.activity.is_within(BUSY)
    }

    /// Removes appends that repeat one in transit. Returns a due heartbeat for the vote stream.
    pub(super) fn relieve(
        &mut self,
        now: Instant,
        messages: &mut Vec<RaftMessage>,
    ) -> Option<RaftMessage> {
        let is_busy = self.is_busy();
        messages.retain(|message| self.admits(now, is_busy, message));
        if !is_busy || now < self.next_copy {
            return None;
        }
        let heartbeat = messages.iter().rfind(|message| message.kind == HEARTBEAT)?;
        self.next_copy = now + COPY_PERIOD;
        Some(heartbeat.clone())
    }

    /// The last messages did not fit into the queue, so they are not in transit.
    pub(super) const fn overflowed(&mut self) {
        self.last_large = None;
    }

    fn admits(&mut self, now: Instant, is_busy: bool, message: &RaftMessage) -> bool {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        if message.kind != APPEND || bytes < LARGE_BYTES {
            return true;
        }
        let (term, index, generation) = (message.term, message.index, self.activity.generation());
        if let Some(last) = &self.last_large
            && (last.term, last.index, last.generation) == (term, index, generation)
            && now < if is_busy { last.repeat_at } else { last.queued_at + PICKUP }
        {
            return false;
        }
        let repeat_at = now + Duration::from_secs_f64(bytes as f64 / SLOWEST_BYTES_PER_SECOND);
        self.last_large = Some(LargeAppend { term, index, generation, queued_at: now, repeat_at });
        true
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::consensus::LogEntry;

    use super::*;

    #[test]
    fn append_is_not_repeated_while_it_can_still_be_in_transit() {
        let (activity, start) = (Activity::default(), Instant::now());
        let mut backlog = LogStreamState::new(activity.clone());
        let passes = |backlog: &mut LogStreamState, seconds, index| {
            let entries = vec![LogEntry { data: vec![0; 320_000].into(), ..LogEntry::default() }];
            let mut messages =
                vec![RaftMessage { kind: APPEND, index, entries, ..RaftMessage::default() }];
            backlog.relieve(start + Duration::from_secs(seconds), &mut messages);
            !messages.is_empty()
        };
        assert!(passes(&mut backlog, 0, 7) && !passes(&mut backlog, 0, 7));
        assert!(passes(&mut backlog, 1, 7), "the stream is idle");
        activity.record();
        assert!(!passes(&mut backlog, 2, 7) && passes(&mut backlog, 2, 8));
        backlog.overflowed();
        assert!(passes(&mut backlog, 2, 8) && !passes(&mut backlog, 11, 8));
        assert!(passes(&mut backlog, 12, 8), "its response may have been lost");
        activity.clear();
        activity.record();
        assert!(passes(&mut backlog, 13, 8), "it was lost with the previous connection");
    }

    #[test]
    fn heartbeats_are_copied_only_while_the_stream_is_busy() {
        let activity = Activity::default();
        let (mut backlog, now) = (LogStreamState::new(activity.clone()), Instant::now());
        let mut messages = vec![RaftMessage { kind: HEARTBEAT, ..RaftMessage::default() }];
        assert_eq!(backlog.relieve(now, &mut messages), None);
        activity.record();
        assert_eq!(backlog.relieve(now, &mut messages), Some(messages[0].clone()));
        assert_eq!(backlog.relieve(now, &mut messages), None, "it is too early for another copy");
        assert!(backlog.relieve(now + COPY_PERIOD, &mut messages).is_some());
    }
}
