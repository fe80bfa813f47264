//! The fake workers of a transcript, and the output lines for the frames that they receive.

use std::time::Duration;

use dtask_core::frame::{Hello, LeaderFrame};
use dtask_core::id::{NodeId, SessionId, Token};

use super::lines;

/// A fake worker that the commands of a transcript control.
pub(crate) struct ScriptedWorker {
    pub(crate) hello: Hello,
    pub(crate) session: SessionId,
    pub(crate) node: NodeId,
    pub(crate) tokens: Vec<Token>,
    pub(crate) seq: u64,
    /// Whether the worker sends heartbeats automatically, every 3 seconds and without output.
    pub(crate) alive: bool,
    pub(crate) next_beat: Duration,
}

impl ScriptedWorker {
    /// Updates the worker's tokens, and describes the frame. Routine renewals give no output.
    pub(crate) fn on_frame(&mut self, node: NodeId, frame: LeaderFrame) -> Option<String> {
        Some(match frame {
            LeaderFrame::Welcome { extends, .. } => {
                self.tokens.retain(|token| extends.contains(token));
                format!("welcomed by node {node}{}", lines::tokens(", extends", &extends))
            }
            LeaderFrame::Renewed { extends, .. } => {
                let gone: Vec<Token> =
                    self.tokens.iter().copied().filter(|t| !extends.contains(t)).collect();
                self.tokens.retain(|token| extends.contains(token));
                if self.alive && gone.is_empty() {
                    return None;
                }
                format!(
                    "renewed{}{}",
                    lines::tokens(", extends", &extends),
                    lines::tokens(", aborts", &gone)
                )
            }
            LeaderFrame::Open(assignments) => {
                let each = assignments.iter().map(|assignment| {
                    self.tokens.push(assignment.token);
                    let (id, run) = (&assignment.task_id, assignment.run);
                    format!(
                        "{id} run {run} attempt {} token {}",
                        assignment.attempt, assignment.token
                    )
                });
                format!("opens {}", each.collect::<Vec<_>>().join("; "))
            }
            LeaderFrame::Acknowledged(ranges) => {
                self.tokens.retain(|token| {
                    !ranges.iter().any(|(first, last)| first <= token && token <= last)
                });
                let each = ranges.iter().flat_map(|(first, last)| (first.0..=last.0).map(Token));
                format!("forgets{}", lines::tokens("", &each.collect::<Vec<_>>()))
            }
            LeaderFrame::Stop { token, why } => format!("stops token {token}: {why:?}"),
            LeaderFrame::NotLeader { leader } => match leader {
                Some((leader, address)) => format!("sent on to node {leader} at {address}"),
                None => "told that nobody leads".to_owned(),
            },
            LeaderFrame::Refused { reason } => format!("refused: {reason}"),
            LeaderFrame::Follow { token, offset, attached } => {
                let waits = if attached { ", and waits for its reader" } else { "" };
                format!("shows token {token} from {offset}{waits}")
            }
            LeaderFrame::Unfollow { token, attached: false } => format!("hides token {token}"),
            LeaderFrame::Unfollow { token, attached: true } => {
                format!("has lost the reader of token {token}")
            }
            LeaderFrame::Written(writes) => format!("gets answers to {} writes", writes.len()),
            LeaderFrame::Dismiss => "may finish and end".to_owned(),
            LeaderFrame::Taken { token, offset } => {
                format!("may forget token {token} before {offset}")
            }
        })
    }
}
