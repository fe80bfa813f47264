//! S93 for the leader: it passes on what it receives. A checkpoint reaches the log, progress reaches
//! readers, a report is acknowledged, and a stop reaches the worker with its reason.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_core::api::Reply;
use dtask_core::effect::Effect;
use dtask_core::frame::{LeaderFrame, Progress, WorkerFrame};
use dtask_core::id::{SessionId, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::{Command, State};

use super::ledger::Ledger;
use super::{Verdict, hold};

/// What a node has received from workers while it leads one term.
#[derive(Debug, Default)]
pub struct Relay {
    term: u64,
    /// The latest progress of each attempt, with its session and the time of its arrival.
    progress: BTreeMap<Token, (SessionId, Progress, u64)>,
    /// The attempts whose lease was renewed after their latest progress arrived.
    progress_in_time: BTreeSet<Token>,
    checkpoints: BTreeMap<Token, Checkpoint>,
    reported: BTreeSet<Token>,
    /// The session of each attempt's first report, until that is acknowledged.
    unacknowledged: BTreeMap<Token, SessionId>,
}

/// A checkpoint that the leader has not proposed yet.
#[derive(Debug)]
struct Checkpoint {
    session: SessionId,
    data: Bytes,
    /// The lease was renewed afterward, so the checkpoint arrived before any expiry.
    is_in_time: bool,
}

impl Relay {
    pub fn on_frame(&mut self, at: u64, session: SessionId, frame: &WorkerFrame) {
        match frame {
            WorkerFrame::Progress(list) => {
                self.progress_in_time.retain(|token| list.iter().all(|it| it.0 != *token));
                let list = list.iter().map(|(token, it)| (*token, (session, it.clone(), at)));
                self.progress.extend(list);
            }
            WorkerFrame::Save { token, data } => {
                let checkpoint = Checkpoint { session, data: data.clone(), is_in_time: false };
                self.checkpoints.insert(*token, checkpoint);
            }
            WorkerFrame::Reports(reports) => {
                for report in reports {
                    // S65 checks a report's own checkpoint, which replaces an earlier one.
                    if report.saved.is_some() {
                        self.checkpoints.remove(&report.token);
                    }
                    if report.progress.is_some() {
                        self.progress.remove(&report.token);
                    }
                    if self.reported.insert(report.token) {
                        self.unacknowledged.insert(report.token, session);
                    }
                }
            }
            _ => {}
        }
    }

    /// S93 for the frames of one event-loop iteration, after which the node leads `term` or not at
    /// all.
    pub fn s93_workers_are_told(
        &mut self,
        term: Option<u64>,
        effects: &[Effect],
        state: &State,
        ledger: &Ledger,
    ) -> Verdict {
        if term != Some(self.term) {
            *self = Self { term: term.unwrap_or(0), ..Self::default() };
            return Ok(());
        }
        let mut stops = BTreeMap::new();
        for effect in effects {
            match effect {
                // The node may have dropped the session's last frames.
                Effect::CloseSession { session } => {
                    self.progress.retain(|_, (other, ..)| other != session);
                    self.checkpoints.retain(|_, it| it.session != *session);
                }
                Effect::ToWorker { frame: LeaderFrame::Stop { token, why }, .. } => {
                    stops.insert(*token, *why);
                }
                Effect::ToWorker { frame: LeaderFrame::Acknowledged(ranges), .. } => {
                    for token in ranges.iter().flat_map(|(first, last)| first.0..=last.0) {
                        self.unacknowledged.remove(&Token(token));
                    }
                }
                Effect::ToWorker { session, frame: LeaderFrame::Renewed { extends, .. } } => {
                    for (token, checkpoint) in &mut self.checkpoints {
                        checkpoint.is_in_time |= extends.contains(token);
                    }
                    let has_progress = |token: &&Token| {
                        self.progress.get(*token).is_some_and(|it| it.0 == *session)
                    };
                    self.progress_in_time.extend(extends.iter().filter(has_progress));
                    let is_closed_by_report = |token: Token| {
                        let outcome = ledger.attempt(token).and_then(|it| it.outcome);
                        state.open_attempt(token).is_none() && outcome != Some(AttemptOutcome::Lost)
                    };
                    let mut own = self.unacknowledged.iter().filter(|it| it.1 == session);
                    let ignored = own.find(|it| is_closed_by_report(*it.0));
                    hold!("S93", ignored.is_none(), "the report {ignored:?} is not acknowledged");
                }
                _ => {}
            }
        }
        for (token, why) in stops {
            let decided = state.open_attempt(token).map_or(Some(why), |attempt| attempt.stop);
            hold!("S93", decided == Some(why), "token {token} is stopped as {why:?}: {decided:?}");
        }
        Ok(())
    }

    /// S93: the leader proposes an attempt's checkpoint before it proposes to close the attempt.
    pub fn s93_checkpoint_is_proposed(&mut self, command: &Command<'_>) -> Verdict {
        match command {
            Command::Save { token, data }
                if self.checkpoints.get(token).is_some_and(|it| it.data == *data) =>
            {
                self.checkpoints.remove(token);
            }
            Command::Close(close) => {
                let is_expiry = close.outcome == AttemptOutcome::Lost;
                let owed = self.checkpoints.remove(&close.token);
                let owed = owed.filter(|it| it.is_in_time || !is_expiry);
                hold!("S93", owed.is_none(), "token {} is closed without {owed:?}", close.token);
            }
            _ => {}
        }
        Ok(())
    }

    /// S115: an attempt that ends without reporting its progress keeps the leader's last value.
    pub fn s115_last_progress_is_proposed(&mut self, command: &Command<'_>) -> Verdict {
        let Command::Close(close) = command else { return Ok(()) };
        let is_owed = self.progress_in_time.remove(&close.token);
        if let Some((_, sent, _)) = self.progress.get(&close.token).filter(|_| is_owed) {
            let is_kept = close.progress.is_some_and(|it| it.to_view().value == *sent);
            hold!("S115", is_kept, "{close:?} lacks {sent:?}");
        }
        Ok(())
    }

    /// S93: a read that was sent at `sent_at` shows the progress that had reached the leader.
    pub fn s93_progress_is_shown(&self, sent_at: u64, reply: &Reply) -> Verdict {
        let Reply::Attempts { attempts, progress, .. } = reply else { return Ok(()) };
        for token in attempts.iter().filter(|it| it.outcome.is_none()).map(|it| it.token) {
            let Some((_, sent, _)) = self.progress.get(&token).filter(|it| it.2 <= sent_at) else {
                continue;
            };
            let shown = progress.iter().find(|it| it.0 == token);
            let is_shown = shown.is_some_and(|it| it.1.value == *sent);
            hold!("S93", is_shown, "token {token} reported {sent:?}, and a read shows {shown:?}");
        }
        Ok(())
    }
}
