//! The read-only connections of a node. sqlx's pool cannot use [`Connector`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use sqlx::postgres::{PgArguments, PgRow};
use sqlx::{AssertSqlSafe, Error, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::connection::{PgSession, limits, with_timeout};
use super::connector::{ConnectionPurpose, Connector};
use super::settings::CONNECT_TIMEOUT;
use super::url::PostgresUrl;

/// The number of queries that run at the same time. Further ones wait.
const CONNECTIONS_MAX: usize = 4;
/// A connection of this age is closed once idle, because its server may no longer be the primary.
const KEPT_MAX: Duration = Duration::from_secs(60);
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Pool {
    connector: Connector,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<PooledConnection>>,
}

#[derive(Debug)]
struct PooledConnection {
    connection: PgSession,
    expires: Instant,
}

/// A connection with an open transaction. Dropping it closes the connection.
struct PoolLease {
    pooled: PooledConnection,
    _permit: OwnedSemaphorePermit,
}

impl Pool {
    /// Must be called on the runtime that will run the queries.
    pub(super) fn new(url: PostgresUrl) -> Arc<Self> {
        let pool = Arc::new(Self {
            connector: Connector::new(url, ConnectionPurpose::Read),
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            idle: Mutex::default(),
        });
        tokio::spawn(close_expired(Arc::downgrade(&pool)));
        pool
    }

    pub(super) const fn url(&self) -> &PostgresUrl {
        self.connector.url()
    }

    /// Runs a query in a read-only transaction.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        sql: String,
        arguments: PgArguments,
    ) -> Result<Vec<PgRow>> {
        let mut lease = with_timeout(ACQUIRE_TIMEOUT, self.acquire()).await?;
        let query = sqlx::query_with(AssertSqlSafe(sql), arguments);
        let rows = with_timeout(QUERY_TIMEOUT, lease.pooled.connection.fetch(query)).await;
        if matches!(rows, Ok(_) | Err(Error::Database(_))) {
            tokio::spawn(self.clone().release(lease));
        }
        rows
    }

    async fn acquire(self: &Arc<Self>) -> Result<PoolLease> {
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| Error::PoolClosed)?;
        let (pool, (sender, receiver)) = (self.clone(), oneshot::channel());
        // Connecting can take longer than a query waits. The next query then gets the connection.
        tokio::spawn(async move {
            let lease = pool.begin().await.map(|pooled| PoolLease { pooled, _permit: permit });
            if let Err(Ok(unused)) = sender.send(lease) {
                pool.release(unused).await;
            }
        });
        receiver.await.map_err(|_| Error::PoolClosed)?
    }

    /// Starts a transaction on an idle connection, or else on a new one.
    async fn begin(&self) -> Result<PooledConnection> {
        let idle = self.idle().pop();
        if let Some(mut pooled) = idle {
            if with_timeout(ACQUIRE_TIMEOUT, pooled.connection.begin()).await.is_ok() {
                return Ok(pooled);
            }
            // The others probably lead to the same failed server.
            self.idle().clear();
        }
        let mut connection = self.connector.connect().await?;
        // Each query is planned for its own values, because the best index depends on them. A
        // fuzzy search limit would drop rows from a search by tag.
        connection.settings = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY; \
             SET LOCAL plan_cache_mode = force_custom_plan; \
             SET LOCAL gin_fuzzy_search_limit = 0; {}",
            limits(QUERY_TIMEOUT)
        );
        with_timeout(QUERY_TIMEOUT, connection.begin()).await?;
        Ok(PooledConnection { connection, expires: Instant::now() + KEPT_MAX })
    }

    async fn release(self: Arc<Self>, PoolLease { mut pooled, _permit }: PoolLease) {
        if with_timeout(QUERY_TIMEOUT, pooled.connection.run("END")).await.is_err() {
            return;
        }
        if pooled.expires > Instant::now() {
            self.idle().push(pooled);
        } else {
            close(pooled).await;
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<PooledConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn close_expired(pool: Weak<Pool>) {
    loop {
        tokio::time::sleep(KEPT_MAX / 4).await;
        let Some(pool) = pool.upgrade() else { return };
        let now = Instant::now();
        let expired: Vec<_> = pool.idle().extract_if(.., |pooled| pooled.expires <= now).collect();
        for pooled in expired {
            close(pooled).await;
        }
    }
}

async fn close(pooled: PooledConnection) {
    if let Err(error) = with_timeout(CONNECT_TIMEOUT, pooled.connection.close()).await {
        tracing::debug!(%error, "a connection to the history database was not closed cleanly");
    }
}
