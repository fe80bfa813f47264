//! `dtask export`: writes the cluster's calendars and tasks as files in which `dtask apply` finds no
//! changes.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use dtask_client::api::ApiError;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::role::Role;
use dtask_proto::v1;
use dtask_server::convert::edit::spec_of;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde_json::{Map, Value};

use crate::calendars;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files::{self, write};
use crate::show::out::{self, Printer};
use crate::task::fetch_task;

const IS_LINK: &str = "it is a symbolic link; remove it first";

/// `dtask export`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask export > schedules.yaml\n  dtask export --dir schedules\n  dtask export nightly mail"
)]
pub(crate) struct ExportArgs {
    /// Ids of the tasks to export. Without ids, calendars are also exported [default: all schedules]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Also export one-off tasks that have not started
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Write one YAML file per task into this directory, and one per calendar into DIR/calendars,
    /// instead of printing them
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ExportArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let tasks = self.tasks(client).await?;
        let calendars = self.calendars(client).await?;
        let exported = calendars.iter().map(|it| Ok(files::calendar::fields(it)));
        let exported = exported.chain(tasks.values().map(fields)).collect::<Result<Vec<_>, _>>()?;
        if exported.is_empty() {
            out::note("note: the cluster has no matching tasks to export");
        }
        if let Some(folder) = &self.dir {
            let inner = folder.join("calendars");
            if !calendars.is_empty() && inner.is_symlink() {
                let why = format!("cannot write {}: {IS_LINK}", inner.display());
                return Err(Failure::new(code::REFUSED, why));
            }
            let places = calendars.iter().map(|it| (&inner, &it.name));
            let places = places.chain(tasks.values().map(|task| (folder, &task.id)));
            for ((folder, name), fields) in places.zip(exported) {
                write_file(folder, name, &write::document_of(fields)?)?;
            }
            return Ok(());
        }
        if !out.is_table() {
            return out.show(&exported, |_| String::new());
        }
        let documents =
            exported.into_iter().map(write::document_of).collect::<Result<Vec<_>, _>>()?;
        let text = documents.join("---\n");
        if text.len() > files::MAX_BYTES {
            out::note(&format!(
                "note: this export is larger than the {} that `dtask apply` reads from one file\n\
                 hint: `dtask export --dir DIR` writes one file for each task",
                files::input::size(files::MAX_BYTES)
            ));
        }
        out::raw(text.as_bytes())
    }

    /// Fetches the calendars to export, sorted by name.
    async fn calendars(&self, client: &Client) -> Result<Vec<v1::Calendar>, Failure> {
        let mut calendars = Vec::new();
        if self.ids.is_empty() {
            for listed in calendars::list(client).await?.calendars {
                calendars.extend(calendars::fetch(client, &listed.name).await?);
            }
        }
        Ok(calendars)
    }

    /// Fetches the tasks to export, sorted by id so that the output is stable.
    async fn tasks(&self, client: &Client) -> Result<BTreeMap<String, v1::Task>, Failure> {
        let mut tasks = BTreeMap::new();
        for id in &self.ids {
            let task = fetch_task(client, id).await?.ok_or_else(|| {
                Failure::new(code::NOT_FOUND, format!("task {id:?} not found"))
                    .hint("`dtask task list` shows the ids")
            })?;
            tasks.insert(id.clone(), task);
        }
        if self.ids.is_empty() {
            list(
                client,
                v1::ListTasksRequest { recurring: true, ..full_list_request() },
                &mut tasks,
            )
            .await?;
        }
        if self.all {
            let status = vec![v1::TaskStatus::Pending.into()];
            list(client, v1::ListTasksRequest { status, ..full_list_request() }, &mut tasks)
                .await?;
            // A pending task that waits for a retry has already started.
            let started =
                |task: &v1::Task| task.last_run.as_ref().is_some_and(|run| run.attempts > 0);
            let recurring = |task: &v1::Task| task.every.is_some() || task.cron_expr.is_some();
            // Steps and notifications, whose ids contain `~`, are created by the cluster.
            tasks.retain(|id, task| {
                recurring(task) || !started(task) && Role::of(id) == Role::Submitted
            });
        }
        Ok(tasks)
    }
}

/// The fields of a task in a file. `paused` is written only when true, so applying an export never
/// resumes a task that was paused later.
fn fields(task: &v1::Task) -> Result<Map<String, Value>, ApiError> {
    let mut fields = write::fields(&spec_of(task)?)?;
    if task.paused.is_some() {
        fields.shift_insert(1, "paused".to_owned(), true.into());
    }
    Ok(fields)
}

fn full_list_request() -> v1::ListTasksRequest {
    v1::ListTasksRequest {
        page_size: Some(1_000),
        view: v1::View::Full.into(),
        ..v1::ListTasksRequest::default()
    }
}

async fn list(
    client: &Client,
    mut request: v1::ListTasksRequest,
    tasks: &mut BTreeMap<String, v1::Task>,
) -> Result<(), Failure> {
    loop {
        let page = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.list_tasks(request.clone()).await)
            .await?;
        // A file has no way to say that tasks are missing from it.
        if page.partial {
            return Err(Failure::incomplete());
        }
        tasks.extend(page.tasks.into_iter().map(|task| (task.id.clone(), task)));
        if page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

/// Writes the file of a task or calendar. Colons are escaped, because some file systems do not allow
/// them.
fn write_file(folder: &Path, id: &str, text: &str) -> Result<(), Failure> {
    let path = folder.join(format!("{}.yaml", id.replace(':', "%3A").replace('/', "%2F")));
    // Do not follow links: a checkout could contain one that points to any file.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW;
    let written = std::fs::create_dir_all(folder).and_then(|()| {
        match rustix::fs::open(&path, flags, Mode::from_raw_mode(0o666)) {
            Err(Errno::LOOP) => Err(std::io::Error::other(IS_LINK)),
            file => std::fs::File::from(file?).write_all(text.as_bytes()),
        }
    });
    written.map_err(|error| {
        Failure::new(code::REFUSED, format!("cannot write {}: {error}", path.display()))
    })
}
