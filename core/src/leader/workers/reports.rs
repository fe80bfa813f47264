//! Turns workers' reports and saved data into log commands.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::leases::Leases;
use crate::frame::AttemptReport;
use crate::id::{SessionId, Token};
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::spec::AttemptOutcome;
use crate::spec::durable::Suspension;
use crate::state::{Close, Command, State};
use crate::time::Timestamp;

/// The reports and checkpoints that workers have sent since the last plan.
#[derive(Debug, Default)]
pub(super) struct Reports {
    reports: Vec<(SessionId, AttemptReport)>,
    /// The latest checkpoint of each attempt.
    saves: BTreeMap<Token, Bytes>,
}

impl Reports {
    pub(super) fn save(&mut self, token: Token, data: Bytes) {
        self.saves.insert(token, data);
    }

    pub(super) fn push(&mut self, session: SessionId, report: AttemptReport) {
        self.saves.extend(report.saved.clone().map(|data| (report.token, data)));
        self.reports.push((session, report));
    }

    /// Drafts the checkpoints first, so that each is applied before its attempt is closed.
    pub(super) fn plan(
        &mut self,
        at: Timestamp,
        state: &State,
        leases: &Leases,
        drafts: &mut Drafts,
    ) {
        for (token, data) in core::mem::take(&mut self.saves) {
            drafts.push(at, &Command::Save { token, data: &data }, Origin::Save);
        }
        for (session, report) in core::mem::take(&mut self.reports) {
            let token = report.token;
            let Some(lease) = leases.lease(token) else { continue };
            let close = Close {
                slot: lease.target.slot,
                token,
                outcome: report.outcome,
                started_at: report.started_at.or_else(|| assumed_start(&report, state)),
                finished_at: report.finished_at,
                exit_code: report.exit_code,
                retryable: report.retryable,
                output: &report.output,
                error: &report.error,
                error_class: &report.error_class,
                tail: &report.tail,
                again_after_ms: report.again_after_ms.or(report.retry_after_ms),
                retry_exactly: report.retry_exactly,
                progress: leases.final_progress(token),
                suspension: report.suspension.as_ref().map(Suspension::as_ref),
            };
            drafts.reserve_records(
                state.dependents_len(lease.target) + state.journal_records(lease.target),
            );
            drafts.push(at, &Command::Close(close), Origin::Report { session, token });
        }
    }
}

/// The start time to record for an interrupted attempt whose report has none.
///
/// `apply` takes a `Close` without a start time as proof that the handler did no work. A report can
/// lack one for other reasons, for example when a watchdog speaks for a dead worker. So unless the
/// worker asserts that it never invoked the handler, the attempt counts as started when it was
/// opened. Upholds S37 and S134.
fn assumed_start(report: &AttemptReport, state: &State) -> Option<Timestamp> {
    if report.outcome != AttemptOutcome::Interrupted || report.not_started {
        return None;
    }
    Some(state.open_attempt(report.token)?.opened_at)
}
