//! Finds out which of the newer tables and columns exist. A database lacks them until an upgraded
//! node has led the cluster.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{HistoryReader, ReadBackend};
use crate::read::HistoryUnavailable;
use crate::spans::FilterStrategy;
use crate::sql::Sql;
use crate::stats::{MINUTES, WAIT_COUNTS};
use crate::tables::{ATTEMPTS, AUDIT, BULK_TASKS, JOURNAL, RUNS, WAITS};

/// The parts of the schema that are known to exist.
#[derive(Debug, Default)]
pub(super) struct KnownSchema {
    rejected: AtomicBool,
    minutes: AtomicBool,
    waits: AtomicBool,
    details: AtomicBool,
    wait_counts: AtomicBool,
    bulk: AtomicBool,
    journal: AtomicBool,
    journal_level_4: AtomicBool,
    audit_copies: AtomicBool,
    audit_expiry: AtomicBool,
    moves: AtomicBool,
}

type Checked = Result<bool, HistoryUnavailable>;

impl<S: ReadBackend> HistoryReader<S> {
    pub(super) async fn has_rejected(&self) -> Checked {
        self.has_table("dtask_rejected", &self.shared.schema.rejected).await
    }

    pub(super) async fn has_minutes(&self) -> Checked {
        self.has_table(MINUTES.name, &self.shared.schema.minutes).await
    }

    /// Whether the database has `dtask_waits`, and so the columns that the same migration adds.
    pub(super) async fn has_waits(&self) -> Checked {
        self.has_table(WAITS.name, &self.shared.schema.waits).await
    }

    pub(super) async fn has_wait_counts(&self) -> Checked {
        self.has_table(WAIT_COUNTS, &self.shared.schema.wait_counts).await
    }

    /// Whether the database has the tables of bulk actions and erasures.
    pub(super) async fn has_bulk(&self) -> Checked {
        self.has_table(BULK_TASKS.name, &self.shared.schema.bulk).await
    }

    pub(super) async fn has_journal(&self) -> Checked {
        self.has_table(JOURNAL.name, &self.shared.schema.journal).await
    }

    /// Whether `execution_logs` has the column `details`.
    pub(super) async fn has_details(&self) -> Checked {
        self.has_column(ATTEMPTS.name, "details", &self.shared.schema.details).await
    }

    pub(super) async fn has_journal_level_4(&self) -> Checked {
        self.has_column(JOURNAL.name, "payload_hash", &self.shared.schema.journal_level_4).await
    }

    /// Whether `dtask_audit` can have copies of the rows of `dtask_bulk_tasks`.
    pub(super) async fn has_audit_copies(&self) -> Checked {
        self.has_column(AUDIT.name, "bulk_id", &self.shared.schema.audit_copies).await
    }

    pub(super) async fn has_audit_expiry(&self) -> Checked {
        self.has_table(crate::audit::EXPIRY, &self.shared.schema.audit_expiry).await
    }

    pub(super) async fn has_moves(&self) -> Checked {
        self.has_column(RUNS.name, "moved_from", &self.shared.schema.moves).await
    }

    async fn has_column(
        &self,
        table: &'static str,
        name: &'static str,
        known: &AtomicBool,
    ) -> Checked {
        self.has_row(|| column(table, name, S::FILTER_STRATEGY), known).await
    }

    async fn has_table(&self, name: &'static str, known: &AtomicBool) -> Checked {
        self.has_row(|| table(name, S::FILTER_STRATEGY), known).await
    }

    /// Whether a query returns a row. Once it has, `known` answers instead.
    async fn has_row(&self, query: impl FnOnce() -> Sql, known: &AtomicBool) -> Checked {
        if !known.load(Ordering::Relaxed) && self.first(query(), |_| Ok(())).await?.is_some() {
            known.store(true, Ordering::Relaxed);
        }
        Ok(known.load(Ordering::Relaxed))
    }
}

fn table(name: &'static str, strategy: FilterStrategy) -> Sql {
    Sql::new(match strategy {
        FilterStrategy::Indexes => format!("SELECT 1 WHERE to_regclass('{name}') IS NOT NULL"),
        FilterStrategy::Spans => format!("SELECT 1 FROM sqlite_master WHERE name = '{name}'"),
    })
}

fn column(table: &'static str, name: &'static str, strategy: FilterStrategy) -> Sql {
    Sql::new(match strategy {
        FilterStrategy::Indexes => format!(
            "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('{table}') AND attname = '{name}'"
        ),
        FilterStrategy::Spans => {
            format!("SELECT 1 FROM pragma_table_info('{table}') WHERE name = '{name}'")
        }
    })
}
