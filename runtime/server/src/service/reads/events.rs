//! Streams task and run events. They are read from the history database in the order of their
//! change numbers, so a client can resume at any node.

use std::time::Duration;

use dtask_client::api::{Fault, Reason};
use dtask_core::limits::TOKEN_EVENTS_MAX;
use dtask_proto::v1;
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use tonic::Code;

use crate::service::Api;

/// The most event streams on one node. Each polls the database 10 times per second.
pub(in crate::service) const READERS_MAX: usize = 100;
/// The polling interval, which is short enough to seem immediate.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The delay after a failed read.
const PAUSE: Duration = Duration::from_secs(1);

/// One client's position in the event stream.
pub struct EventReader {
    api: Api,
    after: u64,
    /// The client must first be told that it has missed events.
    missed: bool,
    /// The node's permit, and the token's.
    _places: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl Api {
    pub async fn watch_events(
        &self,
        request: v1::WatchEventsRequest,
    ) -> Result<EventReader, Fault> {
        if self.history.is_none() {
            return Err(Fault::no_history());
        }
        let own = self
            .context
            .quota
            .as_ref()
            .map(|tab| tab.share.events.clone().try_acquire_owned())
            .transpose();
        let (Ok(place), Ok(own)) = (self.event_readers.clone().try_acquire_owned(), own) else {
            let detail = format!(
                "too many event streams (the limit is {READERS_MAX} per node and \
                 {TOKEN_EVENTS_MAX} per access token); use another node"
            );
            let full = Fault::new(Code::ResourceExhausted, Reason::QueueFull, detail);
            return Err(full.retry_after_ms(1_000));
        };
        // Every event that a client has seen from this cluster is committed, and is applied here by
        // now. A later cursor comes from an earlier cluster, or from before a restore.
        let (after, missed) = match (request.after, self.applied().await) {
            (Some(seen), Ok(last)) if seen > last => (last, true),
            (Some(seen), Ok(_) | Err(_)) => (seen, false),
            (None, last) => (last?, false),
        };
        Ok(EventReader { api: self.clone(), after, missed, _places: (place, own) })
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
            match self.look().await {
                Ok(Some(events)) if events.is_empty() => {}
                Ok(Some(events)) => return v1::WatchEventsResponse { events },
                Ok(None) => sleep(LOOK_EVERY).await,
                Err(Away) => sleep(PAUSE).await,
            }
        }
    }

    /// The events of the next stored transaction, if there is one.
    async fn look(&mut self) -> Result<Option<Vec<v1::Event>>, Away> {
        let history = self.api.own_history().await.map_err(|_| Away)?.ok_or(Away)?;
        let Some(changes) = history.changes(self.after).await.map_err(|_| Away)? else {
            return Ok(None);
        };
        let told = v1::WatchEventsResponse::decode(changes.events).map_err(|_| Away)?;
        let mut events = told.events;
        events.retain(|event| event.cursor > self.after);
        if changes.first > self.after + 1 {
            events.insert(0, missed_up_to(changes.first - 1));
        }
        self.after = changes.last;
        Ok(Some(events))
    }
}

fn missed_up_to(cursor: u64) -> v1::Event {
    v1::Event { cursor, missed: true, ..v1::Event::default() }
}

/// The history database is unavailable.
struct Away;
