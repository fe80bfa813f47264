//! Runs the reader's queries on its own threads, and decodes their rows there.

use std::sync::{Arc, Weak};

use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::oneshot;

use super::{HistoryReader, QueryResults, ReadBackend, RowSet};
use crate::columns::Columns;
use crate::read::{HistoryUnavailable, QueryFuture};
use crate::sql::Sql;

/// The migrations that a query needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Schema {
    /// Only the first one.
    Any,
    Current,
}

impl<S: ReadBackend> HistoryReader<S> {
    pub(super) fn on_own_threads(&self, read: BoxFuture<'static, ()>) {
        if let Some(runtime) = &self.shared.runtime {
            runtime.spawn(read);
        }
    }

    /// This is not generic, so that the database code is compiled once and not for each query.
    fn spawn_queries(
        &self,
        schema: Schema,
        queries: Vec<Sql>,
        is_wanted: Weak<()>,
        on_result: Box<dyn FnOnce(QueryResults) + Send>,
    ) {
        let source = self.source.clone();
        let gate = self.gate.clone();
        let check = self.schema.clone();
        let run = async move {
            if schema == Schema::Current {
                check.require(&source).await?;
            }
            source.query_each(queries).await
        };
        self.on_own_threads(Box::pin(async move {
            let turn = OptionFuture::from(gate.map(|enter| enter()));
            match tokio::time::timeout(S::GATE_WAIT_MAX, turn).await {
                Ok(_turn) if is_wanted.strong_count() > 0 => on_result(run.await),
                Ok(_) => {}
                Err(_) => on_result(Err(sqlx::Error::PoolTimedOut)),
            }
        }));
    }

    pub(crate) fn all<T: Send + 'static>(
        &self,
        statement: Sql,
        decode: impl Fn(&dyn Columns) -> sqlx::Result<T> + Send + 'static,
    ) -> QueryFuture<'static, Vec<T>> {
        self.all_of(vec![statement], decode)
    }

    /// The rows of several queries, one after the other.
    pub(super) fn all_of<T: Send + 'static>(
        &self,
        queries: Vec<Sql>,
        decode: impl Fn(&dyn Columns) -> sqlx::Result<T> + Send + 'static,
    ) -> QueryFuture<'static, Vec<T>> {
        self.several(queries, move |tables| {
            tables.iter().flatten().map(|row| decode(&**row)).collect()
        })
    }

    /// Runs queries in order and decodes their rows. Handing work to another thread costs more than
    /// a lookup by key, so the queries are handed over together.
    pub(super) fn several<T: Send + 'static>(
        &self,
        queries: Vec<Sql>,
        decode: impl FnOnce(Vec<RowSet>) -> sqlx::Result<T> + Send + 'static,
    ) -> QueryFuture<'static, T> {
        self.several_on(Schema::Current, queries, decode)
    }

    pub(super) fn several_on<T: Send + 'static>(
        &self,
        schema: Schema,
        queries: Vec<Sql>,
        decode: impl FnOnce(Vec<RowSet>) -> sqlx::Result<T> + Send + 'static,
    ) -> QueryFuture<'static, T> {
        let source = self.source.clone();
        let (sender, receiver) = oneshot::channel();
        let wanted = Arc::new(());
        self.spawn_queries(
            schema,
            queries,
            Arc::downgrade(&wanted),
            Box::new(move |result| {
                let rows = result.and_then(decode);
                let _gone = sender
                    .send(rows.map_err(|error| HistoryUnavailable(source.describe_error(&error))));
            }),
        );
        Box::pin(async move {
            let _until_its_caller_leaves = wanted;
            receiver
                .await
                .map_err(|_| HistoryUnavailable("the history reader has stopped".into()))?
        })
    }

    pub(super) fn first<T: Send + 'static>(
        &self,
        statement: Sql,
        decode: impl Fn(&dyn Columns) -> sqlx::Result<T> + Send + 'static,
    ) -> QueryFuture<'static, Option<T>> {
        let all = self.all(statement, decode);
        Box::pin(async move { Ok(all.await?.into_iter().next()) })
    }
}
