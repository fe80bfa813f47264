//! S42: an acknowledgment is final, so its recipient can discard its own copy. Each kind is checked
//! against the log, the disks or the database when it is sent.

use std::collections::BTreeMap;

use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::frame::AttemptReport;
use dtask_core::id::{Ticket, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::TaskView;

use super::durable::DiskModel;
use super::ledger::Ledger;
use super::members::MembershipModel;
use super::{Verdict, hold};

/// The facts against which acknowledgments are checked.
#[derive(Debug, Default)]
pub struct Finality {
    /// The outcomes reported for each attempt. The watchdog adds another if the worker dies before
    /// its own report is acknowledged.
    reported: BTreeMap<Token, Vec<AttemptOutcome>>,
    /// For each wait, the task's serial and its number of runs when the request arrived.
    waits: BTreeMap<Ticket, (u64, u32)>,
    /// The newest change that the database has confirmed, by epoch.
    stored: BTreeMap<u64, u64>,
    /// The highest commit index sent to a follower.
    committed: u64,
}

impl Finality {
    pub fn worker_reports(&mut self, reports: &[AttemptReport]) {
        for report in reports {
            let said = self.reported.entry(report.token).or_default();
            if !said.contains(&report.outcome) {
                said.push(report.outcome);
            }
        }
    }

    /// S42: an attempt whose report is acknowledged is closed in the log, as reported or as lost.
    pub fn s42_report_is_committed(&self, ledger: &Ledger, ranges: &[(Token, Token)]) -> Verdict {
        for token in ranges.iter().flat_map(|(first, last)| first.0..=last.0).map(Token) {
            let logged = ledger.attempt(token).and_then(|attempt| attempt.outcome);
            let reported = self.reported.get(&token);
            let said = |outcome| reported.is_some_and(|reported| reported.contains(&outcome));
            hold!(
                "S42",
                logged.is_some_and(|logged| logged == AttemptOutcome::Lost || said(logged)),
                "a worker may forget its report of {token}, {reported:?}; the log says {logged:?}"
            );
        }
        Ok(())
    }

    pub fn caller_waits(&mut self, ticket: Ticket, id: &str, ledger: &Ledger) {
        if let Some((serial, _)) = ledger.find(id) {
            self.waits.entry(ticket).or_insert((serial, ledger.run_count(serial)));
        }
    }

    /// S42: a delete or wait is answered only once the log has its result. S65 covers cancels.
    pub fn s42_reply_is_committed(
        &mut self,
        ledger: &Ledger,
        ticket: Ticket,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        let waited = self.waits.remove(&ticket);
        let Reply::Task(view) = reply else { return Ok(()) };
        let Some(record) = ledger.record(view.serial) else { return Ok(()) };
        let (id, serial) = (&view.id, view.serial);
        let over = record.done.is_some() || record.rerun_index > 0;
        match request {
            Request::Mutate(Mutation::Delete { .. }) => {
                hold!(
                    "S42",
                    record.deleted,
                    "{id} ({serial}) is said to be deleted, which the log does not know"
                );
            }
            Request::Wait { run, .. } => {
                let run = run.or(view.last_run.as_ref().map(|run| run.run));
                // A wait for a run that never existed ends with the task.
                let ended = match run.filter(|run| run.0 <= view.runs_count) {
                    Some(run) => ledger.has_finished(serial, run) == Some(true),
                    None => over,
                };
                hold!(
                    "S42",
                    ended,
                    "{id} ({serial}) is said to have ended run {run:?}: {record:?}"
                );
                waited.map_or(Ok(()), |waited| not_an_older_run(waited, view))?;
            }
            _ => {}
        }
        Ok(())
    }

    pub fn database_holds(&mut self, epoch: u64, through: u64) {
        let newest = self.stored.entry(epoch).or_default();
        *newest = through.max(*newest);
    }

    /// S42: changes are marked as stored only after the database has confirmed them.
    pub fn s42_stored_changes_are_confirmed(&self, epoch: u64, through: u64) -> Verdict {
        let said = self.stored.get(&epoch).copied().unwrap_or(0);
        hold!(
            "S42",
            epoch == 0 || through <= said,
            "changes up to {through} leave memory as stored in epoch {epoch}, where the database \
             said {said}"
        );
        Ok(())
    }

    /// S42: the commit index sent to a follower is on the disks of a quorum.
    pub fn s42_commit_index_is_durable<'image>(
        &mut self,
        members: &MembershipModel,
        images: impl Iterator<Item = &'image DiskModel>,
        index: u64,
        term: Option<u64>,
    ) -> Verdict {
        let Some(term) = term.filter(|_| index > self.committed) else { return Ok(()) };
        self.committed = index;
        let images: Vec<&DiskModel> = images.collect();
        hold!(
            "S42",
            members.is_held(&images, index, term),
            "a follower may apply entry {index} of term {term}, which no majority's disks hold"
        );
        Ok(())
    }
}

/// A wait for the latest run is not answered with a run that already had a successor when the
/// request arrived.
fn not_an_older_run((serial, runs): (u64, u32), view: &TaskView) -> Verdict {
    let told = view.last_run.as_ref().map_or(runs, |run| run.run.0);
    hold!(
        "S42",
        view.serial != serial || told >= runs,
        "a caller that waits for run {runs} of {} is told of run {told}",
        view.id
    );
    Ok(())
}
