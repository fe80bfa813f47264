//! Lists tasks and runs, one page at a time.

use std::time::{Duration, SystemTime};

use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use futures_util::{TryStreamExt as _, stream};

use crate::time::timestamp;
use crate::{Client, Error, Items, RunInfo, Status, TaskInfo};

const PAGE_SIZE: u32 = 200;
/// A node counts for 4 seconds, and then finishes its current page.
const COUNT_WAIT: Duration = Duration::from_secs(10);

/// Selects tasks for [`Client::list`] and [`Client::act_on`]. A task must match all conditions. An
/// empty name is no condition in a list, and an error in an action.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Filter(pub(super) v1::ListTasksRequest, pub(super) HasEmptyName);

/// Whether a condition was given an empty name, which would widen an action.
type HasEmptyName = bool;

impl Filter {
    /// Creates a filter that matches all tasks.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a status. A task must have one of the statuses that you add.
    pub fn status(mut self, status: Status) -> Self {
        self.0.status.push(status.to_wire().into());
        self
    }

    /// Selects tasks of this type.
    pub fn task_type(self, task_type: &str) -> Self {
        Self(
            v1::ListTasksRequest { r#type: task_type.to_owned(), ..self.0 },
            self.1 || task_type.is_empty(),
        )
    }

    /// Selects tasks in this queue.
    pub fn queue(self, queue: &str) -> Self {
        Self(v1::ListTasksRequest { queue: queue.to_owned(), ..self.0 }, self.1 || queue.is_empty())
    }

    /// Selects tasks with this display name.
    pub fn name(self, name: &str) -> Self {
        Self(v1::ListTasksRequest { name: name.to_owned(), ..self.0 }, self.1 || name.is_empty())
    }

    /// Selects tasks with this owner.
    pub fn owner(self, owner: &str) -> Self {
        Self(v1::ListTasksRequest { owner: owner.to_owned(), ..self.0 }, self.1 || owner.is_empty())
    }

    /// Adds a tag. A task must have all tags that you add.
    pub fn tag(mut self, name: &str, value: &str) -> Self {
        self.0.tag.push(format!("{name}={value}"));
        self
    }

    /// Selects tasks whose id or name starts with `prefix`, sorted by that id or name. You can
    /// combine it only with [`Filter::recurring`], [`Filter::failing`] and [`Filter::one_off`].
    pub fn prefix(self, prefix: &str) -> Self {
        Self(
            v1::ListTasksRequest { prefix: prefix.to_owned(), ..self.0 },
            self.1 || prefix.is_empty(),
        )
    }

    /// Selects schedules that have not ended, in no particular order.
    pub fn recurring(self) -> Self {
        Self(v1::ListTasksRequest { recurring: true, ..self.0 }, self.1)
    }

    /// Selects tasks that are not schedules.
    pub fn one_off(self) -> Self {
        Self(v1::ListTasksRequest { one_off: true, ..self.0 }, self.1)
    }

    /// Selects schedules that have not ended and have failed since their last success.
    pub fn failing(self) -> Self {
        Self(v1::ListTasksRequest { failing: true, ..self.0 }, self.1)
    }

    /// Selects tasks that were created at or after `time`.
    pub fn created_after(self, time: SystemTime) -> Self {
        Self(
            v1::ListTasksRequest { created_after: Some(timestamp(time).as_micros()), ..self.0 },
            self.1,
        )
    }

    /// Selects tasks that were created before `time`.
    pub fn created_before(self, time: SystemTime) -> Self {
        Self(
            v1::ListTasksRequest { created_before: Some(timestamp(time).as_micros()), ..self.0 },
            self.1,
        )
    }

    /// Selects tasks whose latest error contains `text`, ignoring case.
    pub fn error(self, text: &str) -> Self {
        Self(v1::ListTasksRequest { error: text.to_owned(), ..self.0 }, self.1 || text.is_empty())
    }

    /// Selects tasks whose latest attempt is in the group that `dtask errors` shows with this id.
    pub fn error_group(self, id: &str) -> Self {
        Self(v1::ListTasksRequest { error_group: id.to_owned(), ..self.0 }, self.1 || id.is_empty())
    }

    /// Selects tasks whose latest attempt ended with this exit code.
    pub fn exit_code(self, code: i32) -> Self {
        Self(v1::ListTasksRequest { exit_code: Some(code), ..self.0 }, self.1)
    }

    /// Selects tasks whose latest attempt was on the worker with this name.
    pub fn worker(self, name: &str) -> Self {
        Self(v1::ListTasksRequest { worker: name.to_owned(), ..self.0 }, self.1 || name.is_empty())
    }

    /// Selects tasks that finished at or after `time`.
    pub fn finished_after(mut self, time: SystemTime) -> Self {
        self.0.finished_after = Some(timestamp(time).as_micros());
        self
    }

    /// Selects tasks that finished before `time`.
    pub fn finished_before(mut self, time: SystemTime) -> Self {
        self.0.finished_before = Some(timestamp(time).as_micros());
        self
    }

    /// Adds a field that the JSON payload must have, such as `("order.id", 7)`.
    pub fn payload_field(mut self, path: &str, value: impl std::fmt::Display) -> Self {
        self.0.payload_field.push(format!("{path}={value}"));
        self
    }

    /// Sets how many tasks each request fetches, up to 1,000. The default is 200. This does not
    /// limit the length of the list.
    pub fn page_size(self, count: u32) -> Self {
        Self(v1::ListTasksRequest { page_size: Some(count), ..self.0 }, self.1)
    }
}

impl Client {
    /// Lists the tasks that match `filter`, newest first and without their payloads.
    ///
    /// If finished tasks may be missing because the history database is unavailable or behind, the
    /// stream yields the tasks that are known, and then a `HISTORY_UNAVAILABLE` error.
    pub fn list(&self, filter: Filter) -> Items<TaskInfo> {
        let page_size = filter.0.page_size.or(Some(PAGE_SIZE));
        let first = v1::ListTasksRequest { page_size, view: v1::View::Brief.into(), ..filter.0 };
        let client = self.clone();
        paginate(move |page_token| {
            let (client, request) =
                (client.clone(), v1::ListTasksRequest { page_token, ..first.clone() });
            async move {
                let page = client
                    .call(ResendPolicy::Read, async |mut to| {
                        to.tasks.list_tasks(request.clone()).await
                    })
                    .await?;
                let items = page.tasks.into_iter().map(TaskInfo::without_payload).collect();
                Ok(Page { items, next: page.next_page_token, partial: page.partial })
            }
        })
    }

    /// Counts the tasks that match `filter`.
    ///
    /// # Errors
    /// `HISTORY_UNAVAILABLE` if the history database is unavailable or behind, or if counting takes
    /// more than 4 seconds.
    pub async fn count(&self, filter: Filter) -> Result<u64, Error> {
        let request = v1::ListTasksRequest { count: true, ..filter.0 };
        let page = self
            .call_with_wait(COUNT_WAIT, ResendPolicy::Read, async |mut to| {
                to.tasks.list_tasks(request.clone()).await
            })
            .await?;
        if page.partial || page.stopped {
            let message = "cannot count all tasks, because the history database is unavailable, \
                           behind or too slow; try again, or add a status to the filter";
            return Err(Error::new("HISTORY_UNAVAILABLE", message));
        }
        Ok(page.counts.iter().map(|it| it.count).sum())
    }

    /// Lists the runs of a task, newest first and including skipped runs.
    ///
    /// The stream yields `NOT_FOUND` if the task does not exist. An incomplete list ends with an
    /// error, as for [`Client::list`].
    pub fn runs(&self, id: &str) -> Items<RunInfo> {
        let first = v1::ListRunsRequest {
            task_id: id.to_owned(),
            page_size: Some(PAGE_SIZE),
            order_by: "run desc".to_owned(),
            ..Default::default()
        };
        let client = self.clone();
        paginate(move |page_token| {
            let (client, request) =
                (client.clone(), v1::ListRunsRequest { page_token, ..first.clone() });
            async move {
                let page = client
                    .call(ResendPolicy::Read, async |mut to| {
                        to.tasks.list_runs(request.clone()).await
                    })
                    .await?;
                let items = page.runs.into_iter().map(RunInfo::new).collect();
                Ok(Page { items, next: page.next_page_token, partial: page.partial })
            }
        })
    }
}

struct Page<T> {
    items: Vec<T>,
    /// The token of the next page, or empty after the last one.
    next: String,
    partial: bool,
}

/// Streams the items of all pages. `fetch` gets the page for a page token.
fn paginate<T, F>(fetch: impl Fn(String) -> F + Send + 'static) -> Items<T>
where
    T: Send + 'static,
    F: Future<Output = Result<Page<T>, Error>> + Send + 'static,
{
    let pages = stream::try_unfold((Some(String::new()), false), move |(token, partial)| {
        let page = token.map(&fetch);
        async move {
            let Some(page) = page else {
                let message = "the list may be incomplete, because the history database is \
                               unavailable, behind or missing records; run `dtask cluster status`";
                return if partial {
                    Err(Error::new("HISTORY_UNAVAILABLE", message))
                } else {
                    Ok(None)
                };
            };
            let page = page.await?;
            let next = Some(page.next).filter(|token| !token.is_empty());
            let items = stream::iter(page.items.into_iter().map(Ok));
            Ok(Some((items, (next, partial || page.partial))))
        }
    });
    Items::new(pages.try_flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn partial_page_is_reported_after_the_last_item() {
        let mut items = paginate(async |token: String| {
            Ok(match &*token {
                "" => Page { items: vec![1], next: "empty".to_owned(), partial: true },
                "empty" => Page { items: vec![], next: "last".to_owned(), partial: false },
                _ => Page { items: vec![2], next: String::new(), partial: false },
            })
        });
        let mut seen = Vec::new();
        while let Some(item) = items.next().await {
            seen.push(item.map_err(|error| error.reason().to_owned()));
        }
        assert_eq!(seen, [Ok(1), Ok(2), Err("HISTORY_UNAVAILABLE".to_owned())]);
    }
}
