//! Embeds the files of `migrations/` for sqlx.
//!
//! They are listed by name because sqlx's `migrate!` macro builds sqlx and SQLite a second time for
//! the compiler, which adds a minute to a clean build.

use std::sync::LazyLock;

use sqlx::SqlSafeStr as _;
use sqlx::migrate::{Migration, MigrationType, Migrator};

/// A file's name and text.
type MigrationFile = (&'static str, &'static str);

// `runtime/history/migrations` is a symbolic link, so that `cargo package` includes the files.
macro_rules! files {
    ($folder:literal: $($name:literal)*) => {
        &[$(($name, include_str!(concat!("../migrations/", $folder, "/", $name, ".sql")))),*]
    };
}

const POSTGRES_FILES: &[MigrationFile] = files!("postgres":
    "0001_history"
    "0002_retries_by_hand"
    "0003_times_of_runs"
    "0004_owners_and_more"
    "0005_changes"
    "0006_runs_that_ended_badly"
    "0007_hours"
    "0008_tags"
    "0009_audit"
    "0010_retain"
    "0011_payloads_of_runs"
    "0012_rejected_rows"
    "0013_minutes"
    "0014_smaller_indexes"
    "0015_waits"
    "0016_attempt_details"
    "0017_wait_counts"
    "0018_bulk_and_erasures"
    "0019_journal"
    "0020_journal_error_class"
    "0021_bulk_tasks_in_audit"
    "0022_indexes_of_audit"
    "0023_journal_identities"
    "0024_moved_runs"
    "0025_audit_expiry"
);

const SQLITE_FILES: &[MigrationFile] = files!("sqlite":
    "0001_history"
    "0002_gaps"
    "0003_queue_of_executions"
    "0004_index_of_rare_statuses"
    "0005_retries_by_hand"
    "0006_spans"
    "0007_times_of_runs"
    "0008_large_columns_last"
    "0009_owners_and_more"
    "0010_changes"
    "0011_runs_that_ended_badly"
    "0012_hours"
    "0013_tags"
    "0014_audit"
    "0015_retain"
    "0016_payloads_of_runs"
    "0017_rejected_rows"
    "0018_minutes"
    "0019_waits"
    "0020_attempt_details"
    "0021_wait_counts"
    "0022_bulk_and_erasures"
    "0023_journal"
    "0024_journal_error_class"
    "0025_bulk_tasks_in_audit"
    "0026_journal_identities"
    "0027_moved_runs"
    "0028_audit_expiry"
);

pub static POSTGRES: LazyLock<Migrator> = LazyLock::new(|| migrator(POSTGRES_FILES));
pub static SQLITE: LazyLock<Migrator> = LazyLock::new(|| migrator(SQLITE_FILES));

fn migrator(files: &'static [MigrationFile]) -> Migrator {
    let migrations = (1..).zip(files).map(|(version, (name, text))| {
        let words = name.split_once('_').map_or(*name, |(_, words)| words);
        let text = text.into_sql_str();
        Migration::new(version, words.replace('_', " ").into(), MigrationType::Simple, text, false)
    });
    Migrator::with_migrations(migrations.collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// A file that is not listed would never be applied; a changed name or number would be refused
    /// by every database that has it.
    #[tokio::test]
    async fn each_file_of_the_folder_is_listed_as_sqlx_would_read_it() {
        for (folder, listed) in [("postgres", &POSTGRES), ("sqlite", &SQLITE)] {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("migrations").join(folder);
            let read = Migrator::new(folder).await.expect("a folder of migrations");
            let facts = |migrator: &Migrator| -> Vec<_> {
                let facts = |one: &Migration| {
                    (one.version, one.description.clone(), one.checksum.clone(), one.no_tx)
                };
                migrator.iter().map(facts).collect()
            };
            assert_eq!(facts(listed), facts(&read));
        }
    }
}
