//! The simulated history database. It runs on its own machine, so a transaction completes even if
//! its node has died. It can be slow, be unavailable, fail, or lose the acknowledgement of a
//! COMMIT.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dtask_core::id::ClusterId;
use dtask_core::rng::Rng;
use dtask_core::state::outbox::HistoryBatch;
use dtask_history::{CursorPosition, HistoryWriter, WriteError};
use madsim::runtime::NodeHandle;
use tokio::sync::oneshot;

use super::clock::at;
use super::coverage;
use super::monitor::MonitorHandle;
use super::params::{HistoryParams, Sabotage};
use crate::check::Violation;
use crate::check::history::s18_rows_are_committed;
use crate::world::config::{around, log_uniform};

/// The epoch that the database gets when it is first opened.
const EPOCH: u64 = 77;

/// A handle to the simulated database, whose rows the monitor keeps. Clones share it.
#[derive(Clone)]
pub struct SimDatabase {
    monitor: MonitorHandle,
    machine: NodeHandle,
    draw: HistoryParams,
    sabotage: Sabotage,
    rng: Arc<Mutex<Rng>>,
}

impl SimDatabase {
    pub fn new(
        monitor: MonitorHandle,
        machine: NodeHandle,
        draw: HistoryParams,
        sabotage: Sabotage,
        rng: Rng,
    ) -> Self {
        Self { monitor, machine, draw, sabotage, rng: Arc::new(Mutex::new(rng)) }
    }

    pub fn writer(&self) -> SimWriter {
        SimWriter { database: self.clone() }
    }

    pub const fn monitor(&self) -> &MonitorHandle {
        &self.monitor
    }

    fn chance(&self, permille: u64) -> bool {
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        rng.chance(permille, 1_000) && !self.monitor.books().healed
    }

    /// Draws the duration of a statement.
    fn statement_time(&self) -> Duration {
        let slow = self.chance(self.draw.slow_permille);
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        let rng = &mut *rng;
        Duration::from_micros(if slow {
            log_uniform(rng, 200_000, 8_000_000)
        } else {
            around(rng, self.draw.commit)
        })
    }

    /// Waits for the duration of a statement, and fails if the database is unavailable.
    pub async fn round_trip(&self) -> Result<(), String> {
        tokio::time::sleep(self.statement_time()).await;
        let mut books = self.monitor.books();
        if books.history.down_until > at() {
            books.seen.hit(coverage::HISTORY_AWAY);
            return Err("unplugged".to_owned());
        }
        Ok(())
    }

    /// Applies a batch in one transaction. This runs on the database's machine.
    fn commit(&self, batch: &HistoryBatch) -> Result<u64, WriteError> {
        let away = |why: &str| Err(WriteError::Unavailable(why.to_owned()));
        if self.chance(self.draw.fail_permille) {
            return away("serialization failure");
        }
        let silent = self.chance(self.draw.ack_lost_permille);
        let mut books = self.monitor.books();
        books.note(0, "transaction", [batch.after, batch.through, u64::from(silent)]);
        let found = books.history.through();
        if found >= batch.through {
            return Ok(found);
        }
        if books.history.store(batch).is_err() {
            return Err(WriteError::CursorMoved { found, after: batch.after });
        }
        let verdict = s18_rows_are_committed(&books.chain, batch);
        books.record_verdict(verdict);
        if silent {
            books.seen.hit(coverage::COMMIT_ACK_LOST);
            return away("connection lost during COMMIT");
        }
        Ok(batch.through)
    }
}

/// A leader's connection to the simulated database.
pub struct SimWriter {
    database: SimDatabase,
}

impl HistoryWriter for SimWriter {
    async fn open(&mut self, cluster: ClusterId) -> Result<CursorPosition, WriteError> {
        self.database.round_trip().await.map_err(WriteError::Unavailable)?;
        let mut books = self.database.monitor.books();
        match books.history.open(cluster, EPOCH) {
            Ok(cursor) => Ok(CursorPosition { epoch: cursor.epoch, through: cursor.through }),
            Err(_) => {
                books.record_verdict(Err(Violation::new("S18", "a node opens a foreign database")));
                Err(WriteError::Unavailable("foreign".to_owned()))
            }
        }
    }

    async fn store(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
        let (through, (told, answer)) = (batch.through, oneshot::channel());
        let (database, batch) = (self.database.clone(), batch.clone());
        self.database.machine.spawn(async move {
            let result = match database.round_trip().await {
                Ok(()) => database.commit(&batch),
                Err(why) => Err(WriteError::Unavailable(why)),
            };
            // The node may have died in the meantime.
            drop(told.send(result));
        });
        if self.database.sabotage == Sabotage::StoredBeforeCommit {
            return Ok(through);
        }
        answer.await.unwrap_or_else(|_| Err(WriteError::Unavailable("connection lost".to_owned())))
    }

    async fn close(&mut self) {}
}
