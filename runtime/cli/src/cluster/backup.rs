//! `dtask cluster backup`, `verify`, `restore` and `recover` (docs/operations/backup-restore.md).

use std::path::{Path, PathBuf};
use std::time::Duration;

use dtask_core::client::Repeat;
use dtask_process::serve::HistoryChoice;
use dtask_process::serve::backup::{self, Backup, Growing};
use dtask_process::serve::restore::{self, Restored};
use dtask_proto::v1;
use dtask_runtime::api::when::now;

use crate::calls::Calls;
use crate::fail::{Failure, code};
use crate::process::serve;
use crate::show::out;

/// A snapshot of ten million tasks takes minutes.
const WALK_MAX: Duration = Duration::from_secs(600);
/// Fire times that `verify` shows.
const NEXT_MAX: usize = 5;

/// Takes a backup of a running cluster.
///
/// # Errors
/// Nobody answers to the end, or the file cannot be written.
pub(super) async fn of_cluster(calls: &Calls, file: &Path) -> Result<(), Failure> {
    let mut growing = Growing::new(file).map_err(Failure::usage)?;
    let mut pieces = calls
        .call_that_waits(WALK_MAX, Repeat::Read, async |mut to| {
            to.cluster.backup(v1::BackupRequest {}).await
        })
        .await?;
    let cut = |why: &str| {
        let why = format!("the backup is not whole: {why}");
        Failure::new(code::UNREACHABLE, why).hint("try again; what there was before is as it was")
    };
    while let Some(piece) = pieces.message().await.map_err(|status| cut(status.message()))? {
        growing.push(&piece.data).map_err(|why| Failure::new(code::REFUSED, why))?;
    }
    show(file, &growing.finish().map_err(|why| Failure::new(code::REFUSED, why))?)
}

/// Takes a backup of a stopped node's directory.
///
/// # Errors
/// The directory cannot be read, or the file not written.
pub(super) fn of_directory(data: &Path, file: &Path) -> Result<(), Failure> {
    show(file, &backup::take(data, file).map_err(|why| Failure::new(code::REFUSED, why))?.1)
}

/// Reads a backup, all of it, and shows what is in it.
///
/// # Errors
/// It is damaged, or no backup.
pub(super) fn verify(file: &Path) -> Result<(), Failure> {
    show(file, &read(file)?)
}

fn show(file: &Path, Backup { head, state }: &Backup) -> Result<(), Failure> {
    let mut text = format!(
        "{}: cluster {:016x} at {}, entry {} of term {}, {} live tasks, {} running\n",
        file.display(),
        head.cluster.0,
        state.at(),
        head.meta.index,
        head.meta.term,
        state.live_tasks(),
        state.attempts_running(),
    );
    for ((at, _), task) in state.next_schedules(None).take(NEXT_MAX) {
        if let Some(view) = state.task_brief(task) {
            text += &format!("  next: {} at {at}\n", view.id);
        }
    }
    out::raw(text.as_bytes())
}

fn read(file: &Path) -> Result<Backup, Failure> {
    backup::read(file).map_err(|why| Failure::new(code::REFUSED, why))
}

/// Where a cluster begins again.
#[derive(clap::Args, Debug)]
pub(crate) struct Anew {
    /// The directory of the cluster's first node
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The old cluster's history database: it tells what came later, and is the new one's from then on; or `none`
    #[arg(long, value_name = "URL", conflicts_with = "history_file")]
    history: Option<String>,
    /// A file that holds that URL
    #[arg(long, value_name = "FILE")]
    history_file: Option<PathBuf>,
}

impl Anew {
    /// Makes a directory whose node begins a cluster with what a backup holds.
    pub(super) async fn restore(&self, file: &Path) -> Result<(), Failure> {
        let history = self.history()?;
        crate::process::serve::write_privately();
        self.tell(restore::restore(read(file)?, &self.data, &history, now()).await)
    }

    /// Lets a stopped node begin a cluster with what it holds.
    pub(super) async fn recover(&self, lost: &[u64]) -> Result<(), Failure> {
        crate::process::serve::write_privately();
        self.tell(restore::recover(&self.data, lost, &self.history()?, now()).await)
    }

    fn history(&self) -> Result<HistoryChoice, Failure> {
        serve::history_of(self.history_file.as_deref(), self.history.as_deref())
    }

    fn tell(&self, done: Result<Restored, String>) -> Result<(), Failure> {
        let Restored { node, recalled } = done.map_err(|why| Failure::new(code::REFUSED, why))?;
        let (known, database) = match &recalled {
            Some(it) => {
                let known = format!(
                    "History has added: {} tasks ended, {} accepted and unfinished, {} moved on.",
                    it.ended, it.accepted, it.changed
                );
                (known, "the same")
            }
            None => ("History was not asked what came later (--history): revoked tokens are valid again.".to_owned(), "an empty"),
        };
        out::note(&format!(
            "{} is the directory of node {node}, a cluster of its own that is paused.\n{known}\n\
             Its time goes on from {}, by this machine's clock: if that is wrong, set it and do this anew.\n\
             Switch off for good whatever is left of the old cluster, or tasks run twice.\n\
             Start this node as before, with {database} history database. Others join when they are \
             started with empty directories. `dtask task list` shows what waits, `dtask cluster resume` \
             lets it go on. Then take a new backup.",
            self.data.display(),
            now(),
        ));
        for doubt in recalled.iter().flat_map(|it| &it.doubts) {
            out::note(&format!("look at this first: {doubt}"));
        }
        Ok(())
    }
}
