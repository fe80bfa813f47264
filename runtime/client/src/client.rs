//! Sends requests to a cluster and retries them: the host of the `Client` state machine in `core`.
//!
//! The state machine chooses the node and decides whether a request may be resent. Any node will
//! do, because followers forward requests to the leader.

use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dtask_core::client::{
    CallConfig, CallOutcome, Client, Effect, Input, ResendPolicy, TryId, TryResult,
};
use dtask_core::machine::Driver;
use dtask_core::time::{Instant, Now};
use dtask_proto::v1;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tonic::{Response, Status};

use crate::api::{Reason, when};
use crate::error::{Error, SendError, classify};
use crate::net::{self, ClientConfig};
use crate::pool::{ConnectionPool, Services};

/// The time limit of a request and all of its retries, which covers several elections (P3.5).
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for one node's response, beyond any time that the request asks it to wait.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of rounds over nodes that refuse connections, which take 1 to 2 seconds.
const ROUNDS_MAX: u32 = 6;
/// The delay between probing one node and the next: far above a round trip, but hardly noticeable.
const PROBE_DELAY: Duration = Duration::from_millis(250);
/// If no node has responded to a probe after this long, the client starts with the first one.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A request that has waited this long for a leader or a busy node is reported as slow.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// A client for the gRPC API that finds a responsive node and retries requests where that is safe.
///
/// It connects on its first request, and the tokio runtime of that request must keep running.
#[derive(Debug)]
pub struct ClusterClient {
    servers: Mutex<ServerList>,
    pool: ConnectionPool,
    /// The origin of the state machine's monotonic clock.
    created: std::time::Instant,
    on_slow_request: fn(&SendError, Duration),
}

#[derive(Debug)]
struct ServerList {
    /// The node that responded last is first.
    addresses: Vec<Box<str>>,
    was_probed: bool,
    has_responded: bool,
}

/// Sends a request to one node and stores the response for the caller. It is not generic, so that
/// the retry loop is compiled once instead of once for each RPC.
type SendFn<'a> = dyn Fn(Services) -> BoxFuture<'a, Result<(), Status>> + Sync + 'a;
type SendResult = (TryResult, Result<(), SendError>);

impl ClusterClient {
    /// Creates a client for the nodes at these addresses: `host:port`, or an admin socket.
    pub fn new(servers: &[String], config: ClientConfig) -> Self {
        let addresses = servers.iter().map(|server| server.as_str().into()).collect();
        Self {
            servers: Mutex::new(ServerList { addresses, was_probed: false, has_responded: false }),
            pool: ConnectionPool::new(config),
            created: std::time::Instant::now(),
            on_slow_request: |_, _| {},
        }
    }

    /// Calls `report` once for each slow request, with the cause and the remaining time.
    #[must_use]
    pub fn on_slow_request(self, report: fn(&SendError, Duration)) -> Self {
        Self { on_slow_request: report, ..self }
    }

    pub const fn config(&self) -> &ClientConfig {
        &self.pool.config
    }

    /// Returns the addresses in the order in which the next request tries them.
    pub fn servers(&self) -> Vec<Box<str>> {
        lock(&self.servers).addresses.clone()
    }

    /// Returns the address of the node that responded last, if any has.
    pub fn last_server(&self) -> Option<String> {
        let servers = lock(&self.servers);
        servers.addresses.first().filter(|_| servers.has_responded).map(ToString::to_string)
    }

    /// Calls `request` with one node after another, until there is a final response or the time runs
    /// out. `wait` is how long the node may hold the request by design, as in a long poll.
    pub async fn call<T: Send, F>(
        &self,
        wait: Duration,
        repeat: ResendPolicy,
        request: impl Fn(Services) -> F + Sync,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let (request, reply) = (&request, &Mutex::new(None));
        let send = |services| -> BoxFuture<'_, Result<(), Status>> {
            Box::pin(async move {
                let response = request(services).await?;
                *lock(reply) = Some(response.into_inner());
                Ok(())
            })
        };
        self.retry_boxed(wait, repeat, &send).await?;
        lock(reply).take().ok_or(Error::Unreachable(SendError::NotSent))
    }

    /// Handles the status that ended a response stream. Succeeds after a short delay if the caller
    /// should open the stream again, which then goes to the next node.
    pub async fn stream_failed(&self, status: &Status) -> Result<(), Error> {
        let (verdict, cause) = classify(status);
        self.pool.clear();
        lock(&self.servers).addresses.rotate_left(1);
        if verdict == TryResult::Replied {
            return Err(Error::Refused(cause));
        }
        let asked =
            if let TryResult::Busy { retry_after_ms } = verdict { retry_after_ms } else { 0 };
        tokio::time::sleep(Duration::from_millis(asked.clamp(100, 5_000))).await;
        Ok(())
    }

    /// Boxed, because an `async fn` and all that it awaits is compiled in each calling crate.
    fn retry_boxed<'a>(
        &'a self,
        wait: Duration,
        repeat: ResendPolicy,
        send: &'a SendFn<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.retry(wait, repeat, send))
    }

    async fn retry<'a>(
        &'a self,
        wait: Duration,
        repeat: ResendPolicy,
        send: &'a SendFn<'a>,
    ) -> Result<(), Error> {
        self.probe_once().await;
        let mut driver = Driver::new(Client::new(CallConfig {
            servers: self.servers(),
            repeat,
            timeout: REQUEST_TIMEOUT + wait,
            try_timeout: SEND_TIMEOUT + wait,
            rounds_max: ROUNDS_MAX,
            seed: net::retry_seed(),
        }));
        let mut in_flight: Option<(TryId, BoxFuture<'a, SendResult>)> = None;
        let (mut latest, mut refusal) = (Err(SendError::NotSent), None);
        let (started, mut was_reported) = (std::time::Instant::now(), false);
        driver.wake(self.now());
        loop {
            driver.flush(self.now());
            for effect in driver.effects() {
                match effect {
                    Effect::Send { attempt, server, resend } => {
                        in_flight = Some((attempt, Box::pin(self.send_to(server, resend, send))));
                    }
                    Effect::Abandon { attempt: _ } => {
                        (in_flight, latest) = (None, Err(SendError::TimedOut));
                    }
                    Effect::Done(CallOutcome::Replied { attempt: _, server }) => {
                        self.prefer(&server);
                        return latest.map_err(Error::Refused);
                    }
                    Effect::Done(CallOutcome::Busy) => {
                        return latest.map_err(|cause| Error::Busy { cause, refusal });
                    }
                    Effect::Done(CallOutcome::Unreachable) => {
                        return latest.map_err(Error::Unreachable);
                    }
                    Effect::Done(CallOutcome::Unknown) => {
                        return Err(Error::OutcomeUnknown(repeat));
                    }
                }
            }
            let sleep = driver.sleep(self.now());
            let finished = async {
                match &mut in_flight {
                    Some((attempt, sending)) => (*attempt, sending.await),
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                (attempt, (verdict, result)) = finished => {
                    (in_flight, latest) = (None, result);
                    if let Err(SendError::Api(fault)) = &latest {
                        refusal = Some(Box::new(fault.clone()));
                    } else if verdict != TryResult::Unreachable {
                        refusal = None;
                    }
                    if let (TryResult::NotLeader { .. } | TryResult::Busy { .. }, Err(cause)) =
                        (&verdict, &latest)
                        && started.elapsed() > SLOW_AFTER
                        && !std::mem::replace(&mut was_reported, true)
                    {
                        let left = (REQUEST_TIMEOUT + wait).saturating_sub(started.elapsed());
                        (self.on_slow_request)(cause, left);
                    }
                    driver.feed(self.now(), Input::Finished { attempt, result: verdict });
                }
                () = tokio::time::sleep(sleep.unwrap_or_default()) => driver.wake(self.now()),
            }
        }
    }

    async fn send_to<'a>(
        &self,
        server: Box<str>,
        is_resend: bool,
        send: &'a SendFn<'a>,
    ) -> SendResult {
        let services = match self.pool.get(&server).await {
            Ok(services) => services,
            Err(cause) => {
                return (TryResult::Unreachable, Err(SendError::Connect { server, cause }));
            }
        };
        let Err(status) = send(Services { is_resend, ..services }).await else {
            return (TryResult::Replied, Ok(()));
        };
        let (verdict, cause) = classify(&status);
        if verdict == TryResult::Unknown {
            self.pool.remove(&server);
        }
        match cause {
            SendError::Api(fault) if fault.is(Reason::WrongPort) => {
                (verdict, Err(SendError::WrongPort { server, fault: Box::new(fault) }))
            }
            cause => (verdict, Err(cause)),
        }
    }

    /// Before the first request, moves a responsive node to the front, so that a frozen node costs
    /// only [`PROBE_DELAY`]. No other request is sent to two nodes at once.
    async fn probe_once(&self) {
        let was_probed = std::mem::replace(&mut lock(&self.servers).was_probed, true);
        let servers = if was_probed { Vec::new() } else { self.servers() };
        if servers.len() < 2 {
            return;
        }
        let (mut probes, mut waiting) = (FuturesUnordered::new(), servers.into_iter());
        let search = async {
            loop {
                let next = waiting.next();
                let has_more = next.is_some();
                probes.extend(next.map(|server| self.probe(server)));
                tokio::select! {
                    biased;
                    found = probes.next() => match found {
                        Some(Some(server)) => return Some(server),
                        None if !has_more => return None,
                        Some(None) | None => {}
                    },
                    () = tokio::time::sleep(PROBE_DELAY), if has_more => {}
                }
            }
        };
        if let Ok(Some(server)) = tokio::time::timeout(PROBE_TIMEOUT, search).await {
            self.prefer(&server);
        }
    }

    /// Returns `server` if it responds.
    async fn probe(&self, server: Box<str>) -> Option<Box<str>> {
        let mut services = self.pool.get(&server).await.ok()?;
        services.cluster.get_cluster(v1::GetClusterRequest {}).await.ok().map(|_| server)
    }

    fn prefer(&self, server: &str) {
        let mut servers = lock(&self.servers);
        servers.has_responded = true;
        if let Some(position) = servers.addresses.iter().position(|known| **known == *server) {
            servers.addresses.rotate_left(position);
        }
    }

    fn now(&self) -> Now {
        let micros = u64::try_from(self.created.elapsed().as_micros()).unwrap_or(u64::MAX);
        Now { mono: Instant::from_micros(micros), wall: when::now() }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
