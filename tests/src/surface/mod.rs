//! Reads the public API of a `dtask` binary from the outside, so that it works for any release.

mod cli;
mod grpc;
mod metrics;
mod node;
mod openapi;
mod sql;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::postgres::Postgres;
use anyhow::Result;

use self::node::Node;

/// Separates an item from its properties in a baseline file.
pub const SEPARATOR: &str = " | ";

/// Named items, such as a flag or a column, each with a set of properties. Properties are worded so
/// that a compatible change only adds to them: `optional` is recorded, and "required" is not.
#[derive(Debug, Default)]
pub struct Surface {
    pub items: BTreeMap<String, BTreeSet<String>>,
}

/// The binaries to inspect.
pub struct Binaries<'a> {
    pub dtask: &'a Path,
    /// The command lines of `dtask-scheduler` and `dtask-worker`, without arguments.
    pub scheduler: &'a [&'a Path],
    pub worker: &'a [&'a Path],
}

impl Surface {
    /// Inspects the binaries on SQLite. A metric with labels appears only after its first sample, so
    /// metrics are read until `is_complete` returns true, or for `patience` at most.
    pub fn read(
        binaries: &Binaries<'_>,
        patience: Duration,
        is_complete: impl Fn(&Self) -> bool,
    ) -> Result<Self> {
        let mut surface = Self::default();
        cli::read(&mut surface, "dtask", &[binaries.dtask])?;
        cli::read(&mut surface, "dtask-scheduler", binaries.scheduler)?;
        cli::read(&mut surface, "dtask-worker", binaries.worker)?;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let directory = tempfile::tempdir()?;
        let history = directory.path().join("history.db");
        let mut node = Node::start(binaries.dtask, &format!("sqlite:{}", history.display()))?;
        node.run_one_task()?;
        runtime.block_on(sql::read_sqlite(&mut surface, &history))?;
        runtime.block_on(grpc::read(&mut surface, &node.grpc))?;
        openapi::read(&mut surface, &node)?;
        metrics::read(&mut surface, &node, patience, is_complete)?;
        Ok(surface)
    }

    /// Adds the columns of a new PostgreSQL history database.
    pub fn read_postgres(&mut self, dtask: &Path) -> Result<()> {
        let postgres = Postgres::start()?;
        let mut node = Node::start(dtask, &postgres.url())?;
        node.run_one_task()?;
        sql::read_postgres(self, &postgres)
    }

    /// Adds an item, or adds properties to an existing one.
    pub fn add(&mut self, item: String, properties: impl IntoIterator<Item = String>) {
        self.items.entry(item).or_default().extend(properties);
    }
}

/// The format of a baseline file: one line for each item.
impl std::fmt::Display for Surface {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (item, properties) in &self.items {
            f.write_str(item)?;
            properties.iter().try_for_each(|property| write!(f, "{SEPARATOR}{property}"))?;
            writeln!(f)?;
        }
        Ok(())
    }
}
