//! The database under test: stores generated commits through the real writer, and lists its rows.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::rng::Rng;
use dtask_core::state::outbox::HistoryBatch;
use dtask_history::{Cleanup, HistoryWriter as _};

use super::generator::{Extra, Generator};
use super::history::Commit;
use crate::contract::{Backend, CLUSTER, Database};

/// The tables that a generated history writes on every backend, in an order for deleting.
const TABLES: [&str; 12] = [
    "runs",
    "execution_logs",
    "tasks",
    "dtask_journal",
    "dtask_audit",
    "dtask_erasures",
    "dtask_hours",
    "dtask_minutes",
    "dtask_wait_counts",
    "dtask_changes",
    "dtask_gaps",
    "dtask_cursor",
];
/// A batch has up to this fraction of a history's commits.
const BATCH_DIVISOR: usize = 10;
/// More slices than any sweep or erasure of a generated history needs.
pub(super) const SLICES_MAX: usize = 100;

/// One database serves all seeds of a test, because creating one takes longer than a seed.
pub(super) struct Subject<B: Backend> {
    pub(super) db: Database<B>,
    pub(super) reader: B::Reader,
    pub(super) seed: u64,
    /// Draws everything but the history: batches, settings and queries.
    pub(super) rng: Rng,
    connection: B::Connection,
}

impl<B: Backend> Subject<B> {
    pub(super) async fn new() -> Self {
        let db = Database::<B>::fresh().await;
        let (reader, connection) = (db.reader(), db.backend.connect().await);
        Self { db, reader, seed: 0, rng: Rng::new(0), connection }
    }

    /// Empties the database, and generates the history of a seed without storing it.
    pub(super) async fn start(&mut self, seed: u64, extra: Extra) -> Generator {
        // A test that fails for any reason shows its output.
        println!("DTASK_SEED={seed}");
        if self.db.cursor.through > 0 {
            for table in TABLES.iter().chain(B::OWN_TABLES) {
                self.select(&format!("DELETE FROM {table}")).await;
            }
            self.restart_writer().await;
        }
        (self.seed, self.rng) = (seed, Rng::new(seed).fork("subject"));
        Generator::new(seed, extra)
    }

    /// Replaces the writer, as a change of leader does.
    pub(super) async fn restart_writer(&mut self) {
        self.db.writer.close().await;
        self.db.writer = self.db.backend.writer();
        self.db.cursor = self.db.writer.open(CLUSTER).await.expect("the database opens");
    }

    /// Takes the new commits, in batches of random sizes. Each batch must be stored, in order.
    pub(super) fn batches(&mut self, generator: &mut Generator) -> Vec<HistoryBatch> {
        let size_max = (generator.commits.len() / BATCH_DIVISOR) as u64;
        let (mut commits, mut batches) = (generator.commits.drain(..), Vec::new());
        while commits.len() > 0 {
            let size = 1 + self.rng.below(size_max) as usize;
            batches.push(self.merge(commits.by_ref().take(size)));
        }
        batches
    }

    pub(super) async fn store(&mut self, batch: &HistoryBatch) {
        assert_eq!(self.db.writer.store(batch).await.expect("stored"), batch.through);
        assert_eq!(self.db.writer.rejected_at(), None);
    }

    pub(super) async fn store_all(&mut self, generator: &mut Generator) {
        for batch in self.batches(generator) {
            self.store(&batch).await;
        }
    }

    /// Does one slice of the erasures, and returns whether more may be due.
    pub(super) async fn erase_slice(&mut self) -> bool {
        self.db.writer.clean(Cleanup::Erasures).await.expect("erased")
    }

    /// The change numbers of all tasks, runs, attempts and journal rows.
    pub(super) async fn rows(&mut self) -> BTreeSet<u64> {
        let sql = "SELECT change, '' FROM tasks UNION ALL SELECT change, '' FROM runs \
                   UNION ALL SELECT change, '' FROM execution_logs \
                   UNION ALL SELECT change, '' FROM dtask_journal";
        self.select(sql).await.into_keys().collect()
    }

    /// Runs a query that returns a change number and a text for each row.
    pub(super) async fn select(&mut self, sql: &str) -> BTreeMap<u64, String> {
        let rows = B::select(&mut self.connection, sql).await;
        rows.into_iter().map(|(number, text)| (number.unsigned_abs(), text)).collect()
    }

    /// The next batch. Like those of the leader, it has only the latest version of each row.
    fn merge(&mut self, commits: impl Iterator<Item = Commit>) -> HistoryBatch {
        let mut batch = self.db.batch(self.db.cursor.through, self.db.cursor.through);
        let (mut tasks, mut runs, mut attempts) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for commit in commits {
            tasks.extend(commit.tasks.into_iter().map(|it| (it.view.serial, it)));
            runs.extend(commit.runs.into_iter().map(|it| ((it.incarnation, it.view.run), it)));
            attempts.extend(commit.attempts.into_iter().map(|it| (it.view.token, it)));
            batch.journal.extend(commit.journal);
            batch.audit_entries.extend(commit.audit_entries);
            batch.through = commit.through;
        }
        self.db.cursor.through = batch.through;
        HistoryBatch {
            tasks: tasks.into_values().collect(),
            runs: runs.into_values().collect(),
            attempts: attempts.into_values().collect(),
            ..batch
        }
    }
}
