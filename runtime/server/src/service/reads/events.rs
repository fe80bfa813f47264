//! Following what changes: events are read from the history database, in the order of the change numbers,
//! so that any node goes on where another one ended.

use std::time::Duration;

use dtask_client::api::{Fault, Reason};
use dtask_core::limits::TOKEN_EVENTS_MAX;
use dtask_proto::v1;
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use tonic::Code;

use crate::service::Api;

/// Readers of events on one node: each asks the database ten times a second.
pub(in crate::service) const READERS_MAX: usize = 100;
/// Between two looks for news: less than people notice.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// After a look at a database that is away.
const PAUSE: Duration = Duration::from_secs(1);

/// Events on their way to their reader.
pub struct EventReader {
    api: Api,
    after: u64,
    /// It has to be told that it missed some.
    missed: bool,
    /// The node's, and its token's.
    _places: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl Api {
    /// Begins to follow what changes.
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
        // Whatever was seen of this cluster was agreed on before, and is known here by then. A change
        // beyond that is an earlier cluster's, or was on disks that have been restored since.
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

    /// The next events; waits until there are any, however long the database is away.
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

    /// What the next transaction has changed, if there is one.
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

/// The database cannot tell at the moment.
struct Away;
