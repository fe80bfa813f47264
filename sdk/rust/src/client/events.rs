//! Streams the status changes of tasks, and resumes after a lost connection.

use std::time::SystemTime;

use dtask_core::client::ResendPolicy;
use dtask_core::namespace::WILDCARD;
use dtask_proto::v1;
use futures_util::{TryStreamExt as _, stream};
use tonic::Streaming;

use crate::time::from_micros;
use crate::{Client, Error, Items, Status};

/// An item of [`Client::events`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A task or one of its runs has changed.
    Changed(Change),
    /// Some changes cannot be delivered. List the tasks again to resynchronize.
    Missed,
}

/// A status change of a task or a run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The position of the change, after which a later [`Client::events`] can continue.
    pub cursor: u64,
    /// The id of the task.
    pub task_id: String,
    /// The task type. A change from before an upgrade may lack it.
    pub task_type: String,
    /// The task's queue. Empty in the same case as `task_type`.
    pub queue: String,
    /// The number of the run that changed, or `None` if the task itself did.
    pub run: Option<u32>,
    /// The new status.
    pub status: Status,
    /// True if the task was deleted.
    pub deleted: bool,
    /// When the change happened.
    pub at: Option<SystemTime>,
}

impl Client {
    /// Streams the changes in one queue, or in all queues, that follow the cursor `after`. Without
    /// a cursor, the stream has the changes from the time when this method returns.
    ///
    /// The stream is endless, and continues on another node after a lost connection. Changes to one
    /// task in quick succession may be merged into the last one.
    ///
    /// # Errors
    /// `HISTORY_UNAVAILABLE` if the cluster has no history database.
    pub async fn events(
        &self,
        queue: Option<&str>,
        after: Option<u64>,
    ) -> Result<Items<Event>, Error> {
        let queue = queue.map(|name| self.queue(name).name()).transpose()?;
        let queue = queue.unwrap_or_else(|| WILDCARD.to_owned());
        let request = v1::WatchEventsRequest { after, queue };
        let reader =
            EventReader { batches: open(self, &request).await?, client: self.clone(), request };
        let batches = stream::try_unfold(reader, async |mut reader| {
            let events = stream::iter(reader.next_batch().await?.into_iter().map(Ok));
            Ok::<_, Error>(Some((events, reader)))
        });
        Ok(Items::new(batches.try_flatten()))
    }
}

struct EventReader {
    client: Client,
    /// The request that continues after the last event received.
    request: v1::WatchEventsRequest,
    batches: Streaming<v1::WatchEventsResponse>,
}

impl EventReader {
    async fn next_batch(&mut self) -> Result<Vec<Event>, Error> {
        let ended = match self.batches.message().await {
            Ok(Some(batch)) => return batch.events.into_iter().map(|it| self.read(it)).collect(),
            Ok(None) => tonic::Status::unavailable("the node has closed the stream"),
            Err(status) => status,
        };
        self.client.stream_failed(&ended).await?;
        self.batches = open(&self.client, &self.request).await?;
        // Before the first event there is no cursor, so the new stream starts at the present.
        Ok(self.request.after.is_none().then_some(Event::Missed).into_iter().collect())
    }

    fn read(&mut self, event: v1::Event) -> Result<Event, Error> {
        self.request.after = Some(event.cursor);
        if event.missed {
            return Ok(Event::Missed);
        }
        Ok(Event::Changed(Change {
            status: Status::new(event.status()),
            cursor: event.cursor,
            task_id: event.task_id,
            task_type: event.r#type,
            queue: event.queue,
            run: event.run,
            deleted: event.deleted,
            at: event.at.map(from_micros),
        }))
    }
}

async fn open(
    client: &Client,
    request: &v1::WatchEventsRequest,
) -> Result<Streaming<v1::WatchEventsResponse>, Error> {
    client
        .call(ResendPolicy::Read, async |mut to| to.tasks.watch_events(request.clone()).await)
        .await
}
