//! Reads the parts of the audit log from which `dtask why` answers.

use dtask_core::state::AuditAction;
use dtask_core::state::outbox::AuditRow;
use dtask_core::time::Timestamp;

use super::{HistoryReader, ReadBackend};
use crate::columns::time;
use crate::read::{HistoryUnavailable, TimeWindow};
use crate::{audit, rows, timeline};

impl<S: ReadBackend> HistoryReader<S> {
    pub(super) async fn read_audit_around(
        &self,
        target: &str,
        actions: &[AuditAction],
        window: TimeWindow,
    ) -> Result<Vec<AuditRow>, HistoryUnavailable> {
        if actions.is_empty() {
            return Ok(Vec::new());
        }
        let query = timeline::audit(target, actions, window, S::FILTER_STRATEGY);
        let in_bulk = actions
            .contains(&AuditAction::Pause)
            .then(|| timeline::bulk_audit(target, actions, window, S::FILTER_STRATEGY));
        let queries = [query].into_iter().chain(in_bulk).collect();
        let rows = self.all_of(queries, rows::typed_audit_entry).await?;
        Ok(timeline::in_order(rows, window, |row| (row.entry.at, row.number)))
    }

    pub(super) async fn read_audited_since(&self) -> Result<Option<Timestamp>, HistoryUnavailable> {
        let deleted = self.first(audit::newest_deleted(), |row| time(row, "at")).await?;
        Ok(deleted.map(|at| at.plus_micros(1)))
    }
}
