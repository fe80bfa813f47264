//! Test handlers against a real in-process scheduler with a simulated clock, or without any
//! scheduler through [`Inline`] and [`Capture`].

mod inline;
mod offline;

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use dtask_client::ClientConfig;
use dtask_client::api::json;
use dtask_core::client::ResendPolicy;
use dtask_core::id::NodeId;
use dtask_core::limits;
use dtask_core::spec::text::parse_time;
use dtask_proto::v1;
use dtask_server::serve::manual_clock::ManualClock;
use dtask_server::serve::node::{self, RunningNode};
use dtask_server::serve::{HistoryChoice, Listen, ServeConfig};
use dtask_worker::{self, Drained, WorkError};
use tokio::task::JoinSet;

pub(crate) use self::offline::Backend;
pub use self::offline::{Capture, Inline};
use crate::time::system_time;
use crate::{Client, Error, Worker};

/// How often a new scheduler is polled until its worker has connected.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An in-process scheduler node and worker for tests. Dropping it stops both and deletes their
/// data.
///
/// The scheduler uses a simulated clock that only [`Scheduler::advance`] moves. Tasks that are
/// already due run immediately, while fire times, delays and retry backoff wait for the clock.
/// Attempt timeouts, and any clock that a handler reads itself, use real time.
#[derive(Debug)]
pub struct Scheduler {
    client: Client,
    calendar: ManualClock,
    worker: JoinSet<Result<Drained, WorkError>>,
    node: TempNode,
}

/// A node and its temporary directory. Dropping it stops the node and then removes the directory.
#[derive(Debug)]
pub(crate) struct TempNode {
    pub(crate) running: Option<RunningNode>,
    pub(crate) folder: PathBuf,
}

impl Scheduler {
    /// Starts a scheduler and `worker`, and returns once the worker has connected.
    ///
    /// The worker's middleware runs as it does in production. Its addresses, access file and
    /// namespace are ignored.
    ///
    /// `moment` is the initial time of the simulated clock, such as `2026-01-01T00:00:00Z`.
    ///
    /// # Errors
    /// `FIELD_INVALID` if `moment` is not a valid time, or `SETUP` if the scheduler or the worker
    /// cannot start.
    pub async fn start(time: &str, worker: Worker) -> Result<Self, Error> {
        let time = parse_time("moment", time, None).map_err(Error::field)?;
        let node = TempNode::new();
        let config = node.config().map_err(Error::setup)?;
        let (running, calendar) =
            node::start_with_manual_clock(config, time).map_err(Error::setup)?;
        let servers = vec![running.grpc.to_string()];
        let mut client = Client::with_config(&servers, ClientConfig::default())?;
        client.calendar = Some(calendar.clone());
        let mut kit = Self { client, calendar, worker: JoinSet::new(), node };
        kit.node.running = Some(running);
        dtask_server::dev::wait_for_leader(&servers).await;
        let config = worker.config("test".to_owned(), servers, ClientConfig::default())?;
        kit.worker.spawn(dtask_worker::run(config, std::future::pending()));
        while !kit.has_worker().await? {
            if let Some(Ok(Err(error))) = kit.worker.try_join_next() {
                return Err(Error::setup(error));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(kit)
    }

    /// Returns a client that is connected to this scheduler and uses its simulated clock.
    ///
    /// To test submit middleware, call [`Client::middleware`] on a clone.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the current time of the simulated clock.
    pub fn now(&self) -> SystemTime {
        system_time(self.calendar.now())
    }

    /// Moves the simulated clock forward by `span`, running everything that becomes due.
    ///
    /// At each due time, the clock stops until all running handlers have finished. This method
    /// therefore never returns if a handler is waiting for the test to do something.
    ///
    /// # Errors
    /// `INTERNAL` if the scheduler has stopped.
    pub async fn advance(&self, span: Duration) -> Result<(), Error> {
        let there = self.calendar.advance_to(self.calendar.now() + span).await;
        there.map_err(|_| Error::new("INTERNAL", "the test scheduler has stopped"))
    }

    /// Creates or replaces a business calendar, given as in the HTTP API:
    /// `json!({"dates": [{"date": "12-25"}]})`.
    ///
    /// # Errors
    /// An error of the kind [`Invalid`](crate::ErrorKind::Invalid) if the calendar is not valid.
    pub async fn set_calendar(&self, name: &str, calendar: serde_json::Value) -> Result<(), Error> {
        let calendar = json::read(calendar.to_string().as_bytes()).map_err(Error::refused)?;
        let calendar = Some(v1::Calendar { name: name.to_owned(), ..calendar });
        let request = v1::PutCalendarRequest { calendar, revision: None };
        let put = self.client.call(ResendPolicy::SameId, async |mut to| {
            to.calendars.put_calendar(request.clone()).await
        });
        put.await.map(drop)
    }

    #[cfg(test)]
    pub(crate) fn address(&self) -> String {
        self.node.running.as_ref().map(|node| node.grpc.to_string()).unwrap_or_default()
    }

    async fn has_worker(&self) -> Result<bool, Error> {
        Ok(!self.client.workers().await?.is_empty())
    }
}

impl TempNode {
    pub(crate) fn new() -> Self {
        let folder = std::env::temp_dir().join(format!("dtask-test-{}", uuid::Uuid::now_v7()));
        Self { running: None, folder }
    }

    pub(crate) fn config(&self) -> std::io::Result<ServeConfig> {
        std::fs::DirBuilder::new().mode(0o700).create(&self.folder)?;
        let free = || std::net::TcpListener::bind("127.0.0.1:0");
        let (id, grpc) = (NodeId(1), free()?);
        Ok(ServeConfig {
            id,
            data: self.folder.join("node"),
            peers: vec![(id, grpc.local_addr()?.to_string())],
            join: Vec::new(),
            grpc: Listen::Bound(grpc),
            http: Listen::Bound(free()?),
            advertise_grpc: None,
            advertise_http: None,
            http_names: Vec::new(),
            connections_max: limits::CONNECTIONS_MAX,
            history: HistoryChoice::Sqlite(self.folder.join("history.db")),
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            history_delay: None,
            max_level: None,
            credentials: None,
            own_certificate: None,
            sso: None,
            insecure: false,
            keep_log_bytes: 0,
            snapshot_log_bytes_min: None,
            threads: dtask_server::threads::ThreadLayout::SMALLEST,
        })
    }
}

impl Drop for TempNode {
    fn drop(&mut self) {
        if let Some(node) = self.running.take() {
            node.stop();
            let _over_either_way = node.join();
        }
        let _never_made = std::fs::remove_dir_all(&self.folder);
    }
}
