//! `dtask queue get`: the numbers of a queue's runs and finished tasks.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_history::read::COUNT_TIME_MAX;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{Printer, key_values};
use crate::show::tables;
use crate::task::filter::not_empty;

#[derive(Args, Debug)]
pub(crate) struct GetQueueArgs {
    /// Queue name
    #[arg(value_parser = not_empty)]
    name: String,
    /// Also count the finished tasks by status, which reads the history database
    #[arg(long)]
    finished: bool,
}

impl GetQueueArgs {
    pub(super) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let request =
            v1::GetQueueRequest { name: self.name.clone(), count_finished: self.finished };
        let queue = client
            .call_with_wait(COUNT_TIME_MAX, ResendPolicy::Read, async |mut to| {
                to.queues.get_queue(request.clone()).await
            })
            .await?;
        out.show(&queue, describe)
    }
}

fn describe(queue: &v1::Queue) -> String {
    let finished =
        |count: fn(v1::FinishedCounts) -> u64| queue.finished.map(|it| count(it).to_string());
    key_values([
        ("name", Some(queue.name.clone())),
        ("paused", queue.paused.as_ref().map(tables::pause)),
        ("waiting", queue.waiting.map(|count| count.to_string())),
        ("blocked by key", (queue.behind > 0).then(|| queue.behind.to_string())),
        ("ready", Some(queue.ready.to_string())),
        ("running", Some(queue.running.to_string())),
        ("succeeded", finished(|it| it.succeeded)),
        ("failed", finished(|it| it.failed)),
        ("cancelled", finished(|it| it.cancelled)),
        ("skipped", finished(|it| it.skipped)),
    ])
}
