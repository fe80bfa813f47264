//! `dtask task undelete`, which submits deleted schedules again from their rows in the history
//! database.

use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_quote;
use dtask_proto::v1::{self, TaskStatus};
use dtask_server::convert::edit::spec_of;
use dtask_server::convert::views::is_schedule;
use serde_json::json;

use super::{fetch_task, submit};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};
use crate::show::schedule::{self, Timing};

/// Continues after a schedule that cannot be restored, and then exits with that error's status.
pub(super) async fn run(client: &Client, out: &Printer, ids: &[String]) -> Result<(), Failure> {
    let (mut restored, mut result) = (Vec::new(), Ok(()));
    for id in ids {
        match undelete(client, id).await {
            Ok(()) => restored.push(id),
            Err(failure) => {
                out::note(
                    &Failure { message: format!("{id}: {}", failure.message), ..failure }
                        .to_string(),
                );
                result = Err(Failure::quiet(failure.code));
                if failure.code == code::UNREACHABLE {
                    break;
                }
            }
        }
    }
    let lines: String = restored.iter().map(|id| format!("{id} restored\n")).collect();
    out.show(&json!({ "restored": restored }), |_| lines)?;
    result
}

async fn undelete(client: &Client, id: &str) -> Result<(), Failure> {
    let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
    let deleted = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.get_deleted_task(request.clone()).await)
        .await;
    let task = match deleted {
        Ok(task) => task,
        Err(failure) if failure.code == code::UNREACHABLE => return Err(failure),
        Err(failure) => {
            let failure = match fetch_task(client, id).await {
                Ok(Some(_)) => Failure::new(code::REFUSED, "a task with this id exists"),
                Ok(None) | Err(_) => failure,
            };
            return Err(failure.hint(format!(
                "a node's log may have the deleted schedule: run `dtask replay DIR --at TIME \
                 --task {} -o yaml | dtask apply -f -` with a time before the delete",
                shell_quote(id)
            )));
        }
    };
    if !is_schedule(&task) {
        return Err(Failure::new(code::REFUSED, "the deleted task is not a schedule")
            .hint("submit it again if you want it to run"));
    }
    let spec = spec_of(&task)?;
    let calendars = crate::calendars::of_task(client, &spec).await?;
    let no_fire_time = || Failure::new(code::REFUSED, "the schedule has no fire time left");
    // A submit would replace the deleted row with a schedule that has ended.
    Timing::predicted(&spec, crate::now(), false, &calendars).next.ok_or_else(no_fire_time)?;
    let accepted = submit::submit(client, spec.clone(), None).await?;
    if accepted.status() == TaskStatus::Skipped {
        return Err(no_fire_time());
    }
    schedule::announce(&spec, Timing::accepted(&accepted), &calendars);
    if let Some(max) = task.max_runs {
        out::note(&schedule::note(
            id,
            &format!("its {max} runs (max_runs) are counted from 0 again"),
        ));
    }
    Ok(())
}
