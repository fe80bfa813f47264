//! S65 for workers: registrations, checkpoints, journal writes and results reach the log as the
//! worker sent them.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::frame::{AttemptReport, WorkerFrame};
use dtask_core::id::{InstanceId, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::{JournalWrite, Suspension};
use dtask_core::state::{Applied, Close, Command, ProgressRef};
use xxhash_rust::xxh3::xxh3_64;

use super::ledger::Ledger;
use super::{Verdict, hold};

/// The messages that nodes have received from workers.
#[derive(Clone, Debug, Default)]
pub struct WorkerMessages {
    /// The name of each instance, and its lease in milliseconds.
    hellos: BTreeMap<InstanceId, (Box<str>, u128)>,
    reports: BTreeMap<Token, Vec<AttemptReport>>,
    /// The hashes of the checkpoints that were sent.
    checkpoints: BTreeSet<(Token, u64)>,
    /// The latest journal write with each sequence number.
    writes: BTreeMap<(Token, u64), JournalWrite>,
    /// The hash of the latest `Save` command of each open attempt.
    last_saved: BTreeMap<Token, u64>,
}

impl WorkerMessages {
    /// Records a frame that reaches a node.
    pub fn on_frame(&mut self, frame: &WorkerFrame) {
        match frame {
            WorkerFrame::Hello(hello) => {
                self.hellos.insert(hello.instance, (hello.name.clone(), hello.lease.as_millis()));
            }
            WorkerFrame::Save { token, data } => {
                self.checkpoints.insert((*token, xxh3_64(data)));
            }
            WorkerFrame::Writes(writes) => {
                for write in writes {
                    self.writes.insert((write.token, write.sequence), write.clone());
                }
            }
            WorkerFrame::Reports(reports) => {
                for report in reports {
                    let saved = report.saved.as_deref().map(xxh3_64);
                    self.checkpoints.extend(saved.map(|saved| (report.token, saved)));
                    self.reports.entry(report.token).or_default().push(report.clone());
                }
            }
            WorkerFrame::Heartbeat { .. }
            | WorkerFrame::Started(_)
            | WorkerFrame::Output { .. }
            | WorkerFrame::Draining
            | WorkerFrame::Progress(_) => {}
        }
    }

    /// S65: a worker's command matches one of its messages. Hosts that do not record frames skip
    /// this check.
    pub(super) fn s65_command_matches_a_message(
        &mut self,
        command: &Command<'_>,
        answer: Applied,
        ledger: &Ledger,
    ) -> Verdict {
        if self.hellos.is_empty() {
            return Ok(());
        }
        match command {
            Command::RegisterInstance { instance, name, lease_ms } => {
                let hello = self.hellos.get(instance);
                let logged = ((*name).into(), (*lease_ms).into());
                hold!("S65", hello == Some(&logged), "{command:?}, but the worker sent {hello:?}");
            }
            Command::Save { token, data } => {
                let hash = xxh3_64(data);
                self.last_saved.insert(*token, hash);
                let is_sent = self.checkpoints.contains(&(*token, hash));
                hold!("S65", is_sent, "no worker sent {command:?}");
            }
            Command::Write(write) => {
                let sent = self.writes.get(&(write.token, write.sequence));
                let is_sent = sent.is_some_and(|sent| *sent == **write);
                hold!("S65", is_sent, "{command:?}, but the worker sent {sent:?}");
            }
            Command::Close(close) if matches!(answer, Applied::Closed { .. }) => {
                let reports = self.reports.remove(&close.token).unwrap_or_default();
                let saved = self.last_saved.remove(&close.token);
                // S68 checks the attempts that the leader closes itself.
                let is_expiry = close.outcome == AttemptOutcome::Lost && close.retryable;
                let matches = |report: &AttemptReport| {
                    is_close_of(report, close, ledger)
                        && report.saved.as_ref().is_none_or(|data| Some(xxh3_64(data)) == saved)
                };
                hold!(
                    "S65",
                    is_expiry || reports.iter().any(matches),
                    "{close:?} with the checkpoint {saved:?} matches none of {reports:?}"
                );
                // The leader may close an attempt as lost without having read its report.
                if let (false, Some(report)) = (is_expiry, reports.first()) {
                    s115_close_has_the_reported_progress(report, close)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// S115: the progress of a report reaches the log.
fn s115_close_has_the_reported_progress(report: &AttemptReport, close: &Close<'_>) -> Verdict {
    let Some(sent) = report.progress.as_deref() else { return Ok(()) };
    let logged = close.progress.map(ProgressRef::to_view);
    hold!("S115", logged.is_some_and(|it| it.value == *sent), "{close:?} lacks {sent:?}");
    Ok(())
}

fn is_close_of(report: &AttemptReport, close: &Close<'_>, ledger: &Ledger) -> bool {
    let AttemptReport {
        token,
        outcome,
        started_at,
        finished_at,
        exit_code,
        retryable,
        output,
        error,
        tail,
        again_after_ms,
        retry_after_ms,
        retry_exactly,
        error_class,
        not_started,
        suspension,
        saved: _,
        progress: _,
    } = report;
    // S37, S134: an interrupted attempt counts as started unless the worker denies it.
    let assumed_start =
        ledger.attempt(*token).filter(|_| *outcome == AttemptOutcome::Interrupted && !not_started);
    let expected = Close {
        slot: close.slot,
        token: *token,
        outcome: *outcome,
        started_at: started_at.or(assumed_start.map(|attempt| attempt.opened_at)),
        finished_at: *finished_at,
        exit_code: *exit_code,
        retryable: *retryable,
        output,
        error,
        tail,
        again_after_ms: again_after_ms.or(*retry_after_ms),
        retry_exactly: *retry_exactly,
        error_class,
        // S115 checks it.
        progress: close.progress,
        suspension: suspension.as_ref().map(Suspension::as_ref),
    };
    expected == *close
}
