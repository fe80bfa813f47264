//! `dtask export`: writes the cluster's queue limits, calendars and tasks as files in which
//! `dtask apply` finds no changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use dtask_client::Services;
use dtask_client::api::ApiError;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::role::Role;
use dtask_proto::v1;
use dtask_server::convert::edit::spec_of;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde_json::{Map, Value};

use super::queues::names_of;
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
    /// Ids of the tasks to export. Without ids, calendars and queue limits are also exported
    /// [default: all schedules]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Also export one-off tasks that have not started
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Write one YAML file per task into this directory, one per calendar into DIR/calendars and
    /// one per limited queue into DIR/queues, instead of printing them
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ExportArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        if self.dir.is_none() {
            out::make_stdout_private();
        }
        let tasks = self.tasks(client).await?;
        let calendars = self.calendars(client).await?;
        let queues = self.queues(client, &tasks).await?;
        let exported = queues.iter().map(files::queue::fields);
        let exported = exported.chain(calendars.iter().map(files::calendar::fields)).map(Ok);
        let exported = exported.chain(tasks.values().map(fields)).collect::<Result<Vec<_>, _>>()?;
        if exported.is_empty() {
            out::note("note: the cluster has no matching tasks to export");
        }
        if let Some(folder) = &self.dir {
            let [of_queues, of_calendars] = ["queues", "calendars"].map(|name| folder.join(name));
            let places = queues.iter().map(|it| (&of_queues, &it.name));
            let places = places.chain(calendars.iter().map(|it| (&of_calendars, &it.name)));
            if let Some((inner, _)) = places.clone().find(|(inner, _)| inner.is_symlink()) {
                let why = format!("cannot write {}: {IS_LINK}", inner.display());
                return Err(Failure::new(code::REFUSED, why));
            }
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

    /// Fetches the queues to export, sorted by name. Tasks share a queue and only one file may have
    /// it, so an export of selected tasks names the limits that it leaves out.
    async fn queues(
        &self,
        client: &Client,
        tasks: &BTreeMap<String, v1::Task>,
    ) -> Result<Vec<v1::Queue>, Failure> {
        let request = v1::ListQueuesRequest { stale: false };
        let send = async |mut to: Services| to.queues.list_queues(request).await;
        let mut queues = client.call(ResendPolicy::Read, send).await?.queues;
        queues.retain(files::queue::has_limits);
        if self.ids.is_empty() {
            return Ok(queues);
        }
        let mut used = BTreeSet::new();
        for task in tasks.values() {
            used.extend(names_of(&spec_of(task)?));
        }
        for v1::Queue { name, .. } in queues.iter().filter(|it| used.contains(&it.name)) {
            out::note(&format!("note: only an export without ids has the limits of queue {name}"));
        }
        Ok(Vec::new())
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

/// Writes the file of a task, calendar or queue. Colons are escaped, because some file systems do
/// not allow them, and so is a leading dot, because `dtask apply` skips hidden files.
fn write_file(folder: &Path, id: &str, text: &str) -> Result<(), Failure> {
    let name = id.replace('%', "%25").replace(':', "%3A").replace('/', "%2F");
    let name = if name.starts_with('.') { name.replacen('.', "%2E", 1) } else { name };
    let path = folder.join(format!("{name}.yaml"));
    // Do not follow links: a checkout could contain one that points to any file.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW;
    // A payload can contain a password, so new files and directories are private.
    let written = DirBuilder::new().recursive(true).mode(0o700).create(folder).and_then(|()| {
        match rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR) {
            Err(Errno::LOOP) => Err(std::io::Error::other(IS_LINK)),
            file => std::fs::File::from(file?).write_all(text.as_bytes()),
        }
    });
    written.map_err(|error| {
        Failure::new(code::REFUSED, format!("cannot write {}: {error}", path.display()))
    })
}
