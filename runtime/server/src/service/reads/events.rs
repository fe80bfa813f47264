//! Streams task and run events. They are read from the history database in the order of their
//! change numbers, so a client can resume at any node.

use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::limits::TOKEN_EVENTS_MAX;
use dtask_core::namespace;
use dtask_core::spec::draft::check_name;
use dtask_proto::v1;
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use tonic::Code;

use crate::convert::spec::invalid_fields;
use crate::service::Api;

/// The most event streams on one port. Each polls the database 10 times per second.
pub(in crate::service) const READERS_MAX: usize = 100;
/// The polling interval, which is short enough to seem immediate.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One client's position in the event stream.
pub struct EventReader {
    api: Api,
    after: u64,
    /// A queue, or a pattern such as `shop/*`. `None` selects all events.
    queue: Option<String>,
    /// The client must first be told that it has missed events.
    missed: bool,
    /// The port's permit, and the token's.
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl Api {
    pub async fn watch_events(
        &self,
        mut request: v1::WatchEventsRequest,
    ) -> Result<EventReader, ApiError> {
        let mut api = self.clone();
        // A client that names no queue gets the whole cluster's events, even in a namespace.
        if request.queue.is_empty() && self.context.scoped_token().is_none() {
            api.context.namespace = None;
        }
        if request.queue == namespace::WILDCARD {
            request.queue.clear();
        }
        api.qualify(&mut [&mut request.queue]);
        if !request.queue.is_empty() && namespace::wildcard_prefix(&request.queue).is_none() {
            check_name("queue", &request.queue).map_err(|wrong| invalid_fields(&[wrong]))?;
        }
        let queue = api.context.restrict_events(request.queue)?;
        if self.history.is_none() {
            return Err(ApiError::no_history());
        }
        let own = self
            .context
            .quota
            .as_ref()
            .map(|quota| quota.account.events.clone().try_acquire_owned())
            .transpose();
        let (Ok(permit), Ok(own)) = (self.event_readers.clone().try_acquire_owned(), own) else {
            let detail = format!(
                "too many event streams (the limit is {READERS_MAX} per port and \
                 {TOKEN_EVENTS_MAX} per access token); use another node"
            );
            let full = ApiError::new(Code::ResourceExhausted, Reason::QueueFull, detail);
            return Err(full.retry_after_ms(1_000));
        };
        // Every event that a client has seen from this cluster is committed, and is applied here by
        // now. A later cursor comes from an earlier cluster, or from before a restore.
        let (after, missed) = match (request.after, self.read_barrier().await) {
            (Some(seen), Ok(last)) if seen > last => (last, true),
            (Some(seen), Ok(_) | Err(_)) => (seen, false),
            (None, last) => (last?, false),
        };
        Ok(EventReader { api, after, queue, missed, _permits: (permit, own) })
    }
}

impl EventReader {
    /// The cursor after which the next events start.
    pub const fn cursor(&self) -> u64 {
        self.after
    }

    /// Waits for the next events, even through an outage of the database.
    pub async fn next(&mut self) -> v1::WatchEventsResponse {
        if std::mem::take(&mut self.missed) {
            return v1::WatchEventsResponse { events: vec![missed_up_to(self.after)] };
        }
        loop {
            match self.poll().await {
                Ok(Some(events)) if events.is_empty() => {}
                Ok(Some(events)) => return self.api.localize(v1::WatchEventsResponse { events }),
                Ok(None) => sleep(POLL_INTERVAL).await,
                Err(HistoryDown) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// The events of the next stored transaction, if there is one.
    async fn poll(&mut self) -> Result<Option<Vec<v1::Event>>, HistoryDown> {
        let history =
            self.api.verified_history().await.map_err(|_| HistoryDown)?.ok_or(HistoryDown)?;
        self.api.want_history(self.after.saturating_add(1)).await;
        let Some(changes) = history.changes(self.after).await.map_err(|_| HistoryDown)? else {
            return Ok(None);
        };
        let stored = v1::WatchEventsResponse::decode(changes.events).map_err(|_| HistoryDown)?;
        let mut events = stored.events;
        events.retain(|event| event.cursor > self.after);
        if let Some(queue) = &self.queue {
            events = of_queue(events, queue);
            events.retain(|it| it.missed || self.api.context.may_see(&it.queue, &it.r#type));
        }
        if changes.first > self.after + 1 {
            events.insert(0, missed_up_to(changes.first - 1));
        }
        self.after = changes.last;
        Ok(Some(events))
    }
}

/// Selects a queue's events from one transaction. A leader of version 0.2.0 or older stored no
/// queues, so its events count as missed.
fn of_queue(mut events: Vec<v1::Event>, queue: &str) -> Vec<v1::Event> {
    if let Some(last) = events.last().filter(|last| last.queue.is_empty()) {
        return vec![missed_up_to(last.cursor)];
    }
    events.retain(|event| namespace::matches(queue, &event.queue));
    events
}

fn missed_up_to(cursor: u64) -> v1::Event {
    v1::Event { cursor, missed: true, ..v1::Event::default() }
}

struct HistoryDown;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_reports_events_without_a_queue_as_missed() {
        let old = |cursor| v1::Event { cursor, task_id: "a".into(), ..v1::Event::default() };
        assert_eq!(of_queue(vec![old(4), old(5)], "mail"), [missed_up_to(5)]);
    }
}
