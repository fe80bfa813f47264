//! `dtask cluster backup`, `verify`, `restore` and `recover` (docs/operations/backup-restore.md).

use std::path::{Path, PathBuf};
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_client::api::when::now;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_quote;
use dtask_proto::v1;
use dtask_server::serve::HistoryChoice;
use dtask_server::serve::backup::{self, Backup, BackupWriter};
use dtask_server::serve::restore;
use dtask_server::serve::restore_report::{REPORT_FILE, Restored};

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::process::serve;
use crate::show::out::{self, Printer};

/// The time limit for a backup. A snapshot of ten million tasks takes minutes.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of upcoming fire times in a backup's summary.
const FIRE_TIMES_SHOWN: usize = 5;

pub(super) async fn back_up_cluster(client: &Client, file: &Path) -> Result<(), Failure> {
    let mut writer = BackupWriter::new(file).map_err(Failure::usage)?;
    let mut chunks = client
        .call_with_wait(BACKUP_TIMEOUT, ResendPolicy::Read, async |mut to| {
            to.cluster.backup(v1::BackupRequest {}).await
        })
        .await?;
    let interrupted = |why: &str| {
        let why = format!("the backup was interrupted: {why}");
        Failure::new(code::UNREACHABLE, why)
            .hint("run the command again; any existing backup file is unchanged")
    };
    while let Some(chunk) =
        chunks.message().await.map_err(|status| interrupted(status.message()))?
    {
        writer.push(&chunk.data).map_err(|why| Failure::new(code::REFUSED, why))?;
    }
    print_summary(file, &writer.finish().map_err(|why| Failure::new(code::REFUSED, why))?)
}

pub(super) fn back_up_directory(data: &Path, file: &Path) -> Result<(), Failure> {
    print_summary(
        file,
        &backup::take(data, file).map_err(|why| Failure::new(code::REFUSED, why))?.1,
    )
}

/// Reads a whole backup, which checks its integrity, and prints a summary.
pub(super) fn verify(file: &Path) -> Result<(), Failure> {
    print_summary(file, &read(file)?)
}

fn print_summary(file: &Path, Backup { head, state }: &Backup) -> Result<(), Failure> {
    let mut text = format!(
        "{}: backup of cluster {:016x} at {} (Raft log entry {}, term {}) with {} and {}\n",
        file.display(),
        head.cluster.0,
        state.at(),
        head.meta.index,
        head.meta.term,
        out::counted(state.live_tasks(), "task"),
        out::counted(state.attempts_running(), "running attempt"),
    );
    for ((at, _), task) in state.next_schedules(None).take(FIRE_TIMES_SHOWN) {
        if let Some(view) = state.task_brief(task) {
            text += &format!("  next fire time: {} at {at}\n", view.id);
        }
    }
    out::raw(text.as_bytes())
}

fn read(file: &Path) -> Result<Backup, Failure> {
    backup::read(file).map_err(|why| Failure::new(code::REFUSED, why))
}

/// The data directory and history database of a restored cluster.
#[derive(clap::Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Data directory of the new cluster's first node: an empty directory for `restore`, or the
    /// stopped node's directory for `recover`
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// URL of the old cluster's history database, or `none`. Newer changes are recovered from the
    /// database, and the new cluster takes it over
    #[arg(long, value_name = "URL", conflicts_with = "history_file")]
    history: Option<String>,
    /// Read the --history URL from this file, to keep its password off the command line
    #[arg(long, value_name = "FILE")]
    history_file: Option<PathBuf>,
}

impl RestoreArgs {
    /// Restores a backup into a data directory for the first node of a new cluster.
    pub(super) async fn restore(
        &self,
        config: &ClientConfig,
        file: &Path,
        out: &Printer,
    ) -> Result<(), Failure> {
        let history = self.history()?;
        crate::process::serve::set_private_umask();
        self.report(restore::restore(config, read(file)?, &self.data, &history, now()).await, out)
    }

    /// Turns a stopped node's data directory into that of the first node of a new cluster.
    pub(super) async fn recover(
        &self,
        config: &ClientConfig,
        lost: &[u64],
        out: &Printer,
    ) -> Result<(), Failure> {
        crate::process::serve::set_private_umask();
        self.report(restore::recover(config, &self.data, lost, &self.history()?, now()).await, out)
    }

    fn history(&self) -> Result<HistoryChoice, Failure> {
        serve::history_option(self.history_file.as_deref(), self.history.as_deref())
    }

    /// Describes the result on standard error, in every output format.
    fn report(&self, done: Result<Restored, String>, out: &Printer) -> Result<(), Failure> {
        let done = done.map_err(|why| Failure::new(code::REFUSED, why))?;
        let Restored { node, restored_at, history, warnings, .. } = &done;
        let (known, database) = match history {
            Some(it) => {
                let known = format!(
                    "Newer changes recovered from the history database: {} finished, {} new and \
                     unfinished, {} changed.",
                    out::counted(it.finished, "task"),
                    it.accepted,
                    it.changed
                );
                (known, "the same")
            }
            None => ("No history database was read (--history).".to_owned(), "an empty"),
        };
        out::note(&format!(
            "{} is now the data directory of node {node}, the only node of a new, paused cluster.\n\
             {known}\n\
             The cluster's time continues from {restored_at}, taken from this machine's clock. If \
             that time is wrong, correct the clock and restore again.\n\n\
             {}\n\
             Next steps:\n  \
             1. Permanently shut down all nodes of the old cluster, or tasks will run twice.\n  \
             2. Start this node with its usual options and {database} history database.\n  \
             3. Start the other nodes with empty data directories so that they join.\n  \
             4. Repeat the changes that were made after the recovery point: revoke tokens, cancel \
             tasks that have already run, delete schedules, and submit lost tasks.\n  \
             5. Review the tasks with `dtask task list`, then run `dtask cluster resume`.\n  \
             6. Take a new backup.\n\n\
             This report is saved in {}.",
            self.data.display(),
            describe_loss(&done),
            self.data.join(REPORT_FILE).display(),
        ));
        for warning in warnings {
            out::note(&format!("check before resuming: {warning}"));
        }
        out.show(&done, |_| String::new())
    }
}

/// The recovery point, and what it means for later changes.
fn describe_loss(done: &Restored) -> String {
    let Restored { backup_at, recovery_point, history, valid_tokens, .. } = done;
    let source = match history {
        None => "the time of the restored data",
        Some(_) if recovery_point == backup_at => {
            "the time of the restored data, because the history database is not known to be newer"
        }
        Some(_) => "the time of the newest change in the history database, which may have lagged",
    };
    let mut text = format!(
        "warning: the recovery point is {recovery_point}, {source}. If the old cluster ran after \
         that time, its later changes are lost:\n  \
         - Tasks that it accepted are gone.\n  \
         - Work that it finished or cancelled runs again.\n  \
         - Schedules that it deleted are back, and edits and pauses are undone.\n  \
         - Access tokens that it revoked are valid again, even while the cluster is paused.\n"
    );
    if !valid_tokens.is_empty() {
        text += "These access tokens are valid. Once the node runs, revoke any that must not be:\n";
    }
    for name in valid_tokens {
        let end_of_options = if name.starts_with('-') { "-- " } else { "" };
        text += &format!("  dtask token revoke {end_of_options}{}\n", shell_quote(name));
    }
    text
}
