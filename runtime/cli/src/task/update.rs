//! `dtask task update`, which changes the given settings and prints their old and new values.

use clap::Args;
use dtask_client::api::exec::EXEC;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::{NewTask, Schedule};
use dtask_proto::v1;
use dtask_server::convert::edit::{merge_update, spec_of};
use dtask_server::convert::{spec, views};
use serde_json::{Map, Value};

use super::options::{SpecOptions, payload};
use crate::calendars;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};
use crate::show::schedule::{self, Timing};
use crate::show::{changes, pitfalls};

/// `dtask task update`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  dtask task update report --cron '0 4 * * *'
  dtask task update report --timeout 2h --max-retries 5 --dry-run
  dtask task update report --reset calendars,business-day
  dtask task update report -- ./report.sh --all")]
pub(crate) struct UpdateArgs {
    /// Task id
    id: String,
    /// New task type
    #[arg(long, value_name = "TYPE", conflicts_with = "command")]
    r#type: Option<String>,
    #[command(flatten)]
    options: SpecOptions,
    /// New payload: text, @FILE to read a file, or `-` to read standard input
    #[arg(long, value_name = "TEXT|@FILE|-", conflicts_with = "command")]
    payload: Option<String>,
    /// Reset these comma-separated fields to their defaults, such as priority,timeout
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    reset: Vec<String>,
    /// Update only if the task still has this revision, to avoid overwriting a concurrent change
    #[arg(long, value_name = "N")]
    revision: Option<u32>,
    /// Show the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// New command and arguments. The rest of the payload is kept, except that --env replaces all
    /// plain variables, --secret-env all secret variables, and --cwd the directory
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl UpdateArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let look = v1::GetTaskRequest { id: self.id.clone(), stale: false };
        let current = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.get_task(look.clone()).await)
            .await?;
        let edit = self.edit(&current)?;
        // The node validates again. Checking here also covers a dry run.
        let wanted = merge_update(current.clone(), &edit)?;
        let after = spec::new_task(wanted.clone(), String::new)?;
        let keeps_clock = keeps_clock(&current, &after)?;
        self.options.refuse_ignored(&wanted, true)?;
        pitfalls::refuse_new_rule(&wanted, Some(&current))?;
        // A stored task stays editable.
        if wanted.payload != current.payload {
            pitfalls::refuse_literal_secrets(&wanted)?;
            dtask_server::convert::new_payload::check(&wanted, None)?;
        }
        // The node validates the calendars of a real update, which needs them only for its note.
        let calendars = calendars::of_task(client, &wanted).await;
        let calendars = if self.dry_run { calendars? } else { calendars.unwrap_or_default() };
        let announce = |timing| {
            if !keeps_clock || wanted.at != current.at {
                schedule::announce(&wanted, timing, &calendars);
            }
        };
        let changes = changes::changes(&current, &views::from_spec(after));
        if self.dry_run {
            if is_immutable(&current) {
                let why =
                    format!("cannot update task {}: it has already started or ended", self.id);
                return Err(Failure::new(code::REFUSED, why));
            }
            let planned = calendars::predict_edit(client, &current, &wanted, &calendars).await?;
            let plain =
                || Timing::predicted(&wanted, crate::now(), current.paused.is_some(), &calendars);
            announce(planned.unwrap_or_else(plain));
            return out.show(&changes, |changes| changes::changed(changes));
        }
        let task = client
            .call(ResendPolicy::SameId, async |mut to| to.tasks.update_task(edit.clone()).await)
            .await?;
        announce(Timing::changed(&task));
        super::delivery::Delivery::of_tasks([&wanted]).warn(client).await;
        out.show(&task, |_| changes::changed(&changes))?;
        if !changes.is_empty() && out.is_table() {
            out::note(&format!("{} is now at revision {}", task.id, task.revision));
        }
        Ok(())
    }

    fn edit(&self, current: &v1::Task) -> Result<v1::UpdateTaskRequest, Failure> {
        let mut task = self.options.spec(crate::now())?;
        if current.every.is_some() && task.cron_expr.is_empty() && self.options.has_local_time() {
            task.timezone.clear();
        }
        let mut revision = self.revision;
        let mut reset: Vec<_> = self.reset.iter().map(|field| field.replace('-', "_")).collect();
        reset.extend(self.options.emptied().map(str::to_owned));
        // `business_day` is not reset with them, because a monthly schedule would become daily.
        if task.calendars.is_empty() && reset.iter().any(|field| field == "calendars") {
            reset.push("on_closed".to_owned());
        }
        task.r#type = self.r#type.clone().unwrap_or_default();
        if !self.command.is_empty() {
            // Keep the variables and working directory unless they are given.
            let old: Option<Map<String, Value>> = Some(current)
                .filter(|current| current.r#type == EXEC)
                .and_then(|current| serde_json::from_slice(&current.payload).ok());
            let mut command = old.unwrap_or_default();
            let given = self.options.exec_payload(&self.command)?;
            // A variable moves between `env` and `secret_env` when it is set the other way.
            for (set, other) in [("env", "secret_env"), ("secret_env", "env")] {
                if let (Some(set), Some(Value::Object(kept))) =
                    (given.get(set), command.get_mut(other))
                {
                    kept.retain(|variable, _| set.get(variable).is_none());
                }
            }
            command.extend(given);
            // The payload is based on this revision, so a concurrent change must fail the update.
            revision.get_or_insert(current.revision);
            task.r#type = EXEC.to_owned();
            task.payload = Value::from(command).to_string().into();
        }
        if let Some(text) = &self.payload {
            task.payload = payload(text)?;
            if task.payload.is_empty() {
                reset.push("payload".to_owned());
            }
        }
        if task == v1::TaskSpec::default() && reset.is_empty() {
            return Err(Failure::usage("no changes specified").hint(
                "pass the options to change, as in `dtask task update ID --cron '0 4 * * *'`",
            ));
        }
        task.id = self.id.clone();
        Ok(v1::UpdateTaskRequest {
            task: Some(task),
            reset,
            replace: false,
            revision,
            incarnation: None,
        })
    }
}

/// Whether the update keeps the task's fire times. Fails if it would convert between a one-off task
/// and a schedule.
fn keeps_clock(current: &v1::Task, after: &NewTask) -> Result<bool, Failure> {
    let before = spec::new_task(spec_of(current)?, String::new)?;
    match (&before.schedule, &after.schedule) {
        (Schedule::Recurring(old), Schedule::Recurring(new)) => Ok(new.same_fire_times(old)),
        (Schedule::Now | Schedule::At(_), Schedule::Now | Schedule::At(_)) => Ok(true),
        (Schedule::Recurring(_), Schedule::Now | Schedule::At(_))
        | (Schedule::Now | Schedule::At(_), Schedule::Recurring(_)) => {
            let why = "cannot change a one-off task into a schedule, or a schedule into a \
                       one-off task";
            let hint =
                format!("run `dtask task delete {}`, then submit the task again", current.id);
            Err(Failure::usage(why).hint(hint))
        }
    }
}

fn is_immutable(task: &v1::Task) -> bool {
    let once = task.every.is_none() && task.cron_expr.is_none();
    let started = task.last_run.as_ref().is_some_and(|run| run.attempts > 0);
    task.finished_at.is_some() || once && started
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(text: &str) -> NewTask {
        let spec = serde_json::from_str(text).expect("a task");
        spec::new_task(spec, String::new).expect("it is legal")
    }

    #[test]
    fn update_detects_a_schedule_change() {
        let current = views::from_spec(given(r#"{"id":"a","type":"x","cron_expr":"0 2 * * *"}"#));
        let kept = |after| keeps_clock(&current, &given(after)).map_err(|failure| failure.code);
        let urgent = r#"{"id":"a","type":"x","cron_expr":"0 2 * * *","priority":9}"#;
        assert_eq!(kept(urgent), Ok(true));
        assert_eq!(kept(r#"{"id":"a","type":"x","cron_expr":"0 3 * * *"}"#), Ok(false));
        assert_eq!(kept(r#"{"id":"a","type":"x","every":"1h"}"#), Ok(false));
        assert_eq!(kept(r#"{"id":"a","type":"x"}"#), Err(code::USAGE), "it would run once");
    }
}
