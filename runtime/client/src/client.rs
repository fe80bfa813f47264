//! Calls to the cluster: the host of core's `Client` machine over tonic channels.
//!
//! The machine decides which node is asked and whether a request may be sent again; here it is
//! sent, and its answer read. Nodes forward to the leader, so any of them will do.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::io::{Write as _, stderr};
use std::pin::Pin;
use std::time::Duration;

use dtask_core::client::{CallConfig, Client, Effect, Input, Outcome, Repeat, TryId, Verdict};
use dtask_core::limits;
use dtask_core::machine::Driver;
use dtask_core::time::{Instant, Now};
use dtask_proto::v1;
use dtask_proto::v1::access_service_client::AccessServiceClient;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::overview_service_client::OverviewServiceClient;
use dtask_proto::v1::queue_service_client::QueueServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::worker_admin_service_client::WorkerAdminServiceClient;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use crate::api::{Fault, Reason, when};
use crate::cause::cause;
use crate::error::{Failure, code};
use crate::net::{self, Channel, socket_of};

/// How long a call may take altogether: several elections (P3.5).
const PATIENCE: Duration = Duration::from_secs(30);
/// How long one node may take to answer, beyond what it was asked to wait.
const TRY: Duration = Duration::from_secs(10);
/// Rounds over nodes that cannot be connected to: a second or two.
const ROUNDS_MAX: u32 = 6;
/// A connection that is idle this long is probed, and given up after as long without an answer.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Where several nodes are named, one that says nothing for this long does not keep the others from
/// being asked: far above any round trip, and hardly noticed.
const HEDGE: Duration = Duration::from_millis(250);
/// How long to look for a node that answers before the first is asked as it stands.
const HEDGE_MAX: Duration = Duration::from_secs(3);

/// Whoever waits this long for a leader is told so.
const QUIET: Duration = Duration::from_secs(3);

/// The services of one node.
#[derive(Clone, Debug)]
pub struct Services {
    /// Tasks.
    pub tasks: TaskServiceClient<Channel>,
    /// Questions over all tasks.
    pub overview: OverviewServiceClient<Channel>,
    /// Queues.
    pub queues: QueueServiceClient<Channel>,
    /// Workers.
    pub workers: WorkerAdminServiceClient<Channel>,
    /// The cluster.
    pub cluster: ClusterServiceClient<Channel>,
    /// Tokens.
    pub access: AccessServiceClient<Channel>,
    /// An earlier sending of this call may have been done (P8.2).
    pub again: bool,
}

/// A caller's connections.
#[derive(Debug)]
pub struct Calls {
    /// The node that answered last stands first.
    servers: RefCell<Vec<Box<str>>>,
    connected: RefCell<BTreeMap<Box<str>, Services>>,
    /// One that answers was looked for.
    met: Cell<bool>,
    /// The first server has answered.
    answered: Cell<bool>,
    begun: std::time::Instant,
    /// Nobody is told of long waits.
    quiet: bool,
}

/// One sending's end: what the machine is told, and what the caller gets if it is final.
struct Ending {
    verdict: Verdict,
    result: Result<(), Failure>,
}

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
/// Asks a node once and keeps its answer. Not generic, so that the loop around it is compiled once
/// and not for each of the cluster's calls.
type Ask<'a> = dyn Fn(Services) -> Boxed<'a, Result<(), Status>> + 'a;

impl Calls {
    /// Asks these nodes, `host:port`; connects when it is first needed.
    pub fn new(servers: &[String]) -> Self {
        Self {
            servers: RefCell::new(servers.iter().map(|server| server.as_str().into()).collect()),
            connected: RefCell::default(),
            met: Cell::new(false),
            answered: Cell::new(false),
            begun: std::time::Instant::now(),
            quiet: false,
        }
    }

    /// The same for a library: it writes nothing to stderr.
    pub fn quiet(servers: &[String]) -> Self {
        Self { quiet: true, ..Self::new(servers) }
    }

    /// Who answered last; `None` as long as nobody has.
    pub fn answered_by(&self) -> Option<String> {
        let answered = self.answered.get();
        answered.then(|| self.servers.borrow().first().map(|server| server.to_string())).flatten()
    }

    /// Calls until a node answers.
    ///
    /// # Errors
    /// What the cluster refused; exit code 5 when nothing was done, 6 when that is not known.
    pub async fn call<T>(
        &self,
        repeat: Repeat,
        ask: impl AsyncFn(Services) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        self.call_that_waits(Duration::ZERO, repeat, ask).await
    }

    /// The same for a question whose answer may take `wait` by its own nature.
    ///
    /// # Errors
    /// As [`Calls::call`].
    pub async fn call_that_waits<T>(
        &self,
        wait: Duration,
        repeat: Repeat,
        ask: impl AsyncFn(Services) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let (ask, answer) = (&ask, &Cell::new(None));
        let keep = |services| -> Boxed<'_, Result<(), Status>> {
            Box::pin(async move {
                answer.set(Some(ask(services).await?.into_inner()));
                Ok(())
            })
        };
        self.begin(wait, repeat, &keep).await?;
        answer
            .take()
            .ok_or_else(|| Failure::new(code::UNREACHABLE, "the request was not sent to any node"))
    }

    /// Boxed, since an `async fn` is compiled anew in each crate that awaits it, with all that it awaits.
    fn begin<'a>(
        &'a self,
        wait: Duration,
        repeat: Repeat,
        ask: &'a Ask<'_>,
    ) -> Boxed<'a, Result<(), Failure>> {
        Box::pin(self.until_answered(wait, repeat, ask))
    }

    async fn until_answered(
        &self,
        wait: Duration,
        repeat: Repeat,
        ask: &Ask<'_>,
    ) -> Result<(), Failure> {
        self.meet().await;
        let mut driver = Driver::new(Client::new(CallConfig {
            servers: self.servers.borrow().clone(),
            repeat,
            patience: PATIENCE + wait,
            try_timeout: TRY + wait,
            rounds_max: ROUNDS_MAX,
            seed: seed(),
        }));
        let mut sending: Option<(TryId, Boxed<'_, Ending>)> = None;
        // What the latest sending brought: the answer, or why there is none.
        let mut latest =
            Err(Failure::new(code::UNREACHABLE, "the request was not sent to any node"));
        let (begun, mut is_told) = (std::time::Instant::now(), self.quiet);
        driver.wake(self.now());
        loop {
            driver.flush(self.now());
            for effect in driver.effects() {
                match effect {
                    Effect::Send { attempt, server, again } => {
                        sending = Some((attempt, Box::pin(self.send(server, again, ask))));
                    }
                    Effect::Abandon { attempt: _ } => {
                        sending = None;
                        latest =
                            Err(Failure::new(code::UNREACHABLE, "a node did not respond in time"));
                    }
                    Effect::Done(outcome) => return self.done(outcome, repeat, latest),
                }
            }
            let sleep = driver.sleep(self.now());
            let ended = async {
                match &mut sending {
                    Some((attempt, sending)) => (*attempt, sending.await),
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                (attempt, ending) = ended => {
                    sending = None;
                    latest = ending.result;
                    if let (Verdict::NotLeader { .. } | Verdict::Busy { .. }, Err(why)) =
                        (&ending.verdict, &latest)
                        && begun.elapsed() > QUIET
                        && !std::mem::replace(&mut is_told, true)
                    {
                        let left = (PATIENCE + wait).saturating_sub(begun.elapsed()).as_secs();
                        let cause = &why.message;
                        // A call that waits for a task without a time limit passes a year.
                        let limit = (left < 86_400).then(|| format!(" for up to {left} more seconds"));
                        let limit = limit.unwrap_or_default();
                        let _unseen = writeln!(stderr(), "note: {cause}; retrying{limit}");
                    }
                    driver.feed(self.now(), Input::Ended { attempt, verdict: ending.verdict });
                }
                () = tokio::time::sleep(sleep.unwrap_or_default()) => driver.wake(self.now()),
            }
        }
    }

    /// A stream has broken: tells whether another one may go on.
    ///
    /// # Errors
    /// What the cluster refused.
    pub async fn broken(&self, status: &Status) -> Result<(), Failure> {
        let (verdict, failure) = judge(status);
        self.connected.borrow_mut().clear();
        self.servers.borrow_mut().rotate_left(1);
        match verdict {
            Verdict::Answered => Err(failure),
            Verdict::NotLeader { .. }
            | Verdict::Busy { .. }
            | Verdict::Unreachable
            | Verdict::Unknown => {
                tokio::time::sleep(Duration::from_millis(100)).await;
                Ok(())
            }
        }
    }

    /// Before the first call: puts a node first that answers. Each is asked who it is, a moment
    /// after the one before it; nothing else is ever sent to two of them. So a frozen node, which
    /// still accepts connections, costs that moment.
    async fn meet(&self) {
        let servers = self.servers.borrow().clone();
        if self.met.replace(true) || servers.len() < 2 {
            return;
        }
        let mut asked = FuturesUnordered::new();
        let mut left = servers.iter();
        let look = async {
            loop {
                let next = left.next();
                let more = next.is_some();
                asked.extend(next.map(async |server| (server, self.answers(server).await)));
                tokio::select! {
                    biased;
                    found = asked.next() => match found {
                        Some((server, true)) => return Some(server),
                        Some((_, false)) => {}
                        None if more => {}
                        None => return None,
                    },
                    () = tokio::time::sleep(HEDGE), if more => {}
                }
            }
        };
        if let Ok(Some(server)) = tokio::time::timeout(HEDGE_MAX, look).await {
            self.put_first(server);
        }
    }

    async fn answers(&self, server: &str) -> bool {
        let Ok(mut services) = self.services(server).await else { return false };
        services.cluster.get_cluster(v1::GetClusterRequest {}).await.is_ok()
    }

    fn put_first(&self, server: &str) {
        self.answered.set(true);
        let mut servers = self.servers.borrow_mut();
        if let Some(place) = servers.iter().position(|known| **known == *server) {
            servers.rotate_left(place);
        }
    }

    async fn send(&self, server: Box<str>, again: bool, ask: &Ask<'_>) -> Ending {
        let services = match self.services(&server).await {
            Ok(services) => services,
            Err(why) => {
                let why = format!("cannot reach {server}: {why}");
                let hint = format!(
                    "check that a scheduler is running at {}; start a local one with `dtask dev`, \
                     or set the address with --server",
                    self.servers.borrow().join(", ")
                );
                let result = Err(Failure::new(code::UNREACHABLE, why).hint(hint));
                return Ending { verdict: Verdict::Unreachable, result };
            }
        };
        match ask(Services { again, ..services }).await {
            Ok(()) => Ending { verdict: Verdict::Answered, result: Ok(()) },
            Err(status) => {
                let (verdict, mut failure) = judge(&status);
                if Fault::from_status(&status).is_some_and(|it| it.is(Reason::WrongPort)) {
                    failure = Failure::usage(format!("--server {server}: {}", failure.message));
                }
                if verdict == Verdict::Unknown {
                    self.connected.borrow_mut().remove(&server);
                }
                Ending { verdict, result: Err(failure) }
            }
        }
    }

    async fn services(&self, server: &str) -> Result<Services, String> {
        if let Some(services) = self.connected.borrow().get(server) {
            return Ok(services.clone());
        }
        let services = Services::new(connect(server).await?);
        self.connected.borrow_mut().insert(server.into(), services.clone());
        Ok(services)
    }

    fn done(
        &self,
        outcome: Outcome,
        repeat: Repeat,
        latest: Result<(), Failure>,
    ) -> Result<(), Failure> {
        match (outcome, latest) {
            (Outcome::Answered { attempt: _, server }, answer) => {
                self.put_first(&server);
                answer
            }
            (Outcome::Unknown, _) => {
                let failure = Failure::from(Fault::outcome_unknown());
                Err(match repeat {
                    Repeat::Read | Repeat::SameId => failure,
                    Repeat::Once => {
                        failure.hint("check whether the request was applied before you repeat it")
                    }
                })
            }
            (Outcome::Busy, Err(why)) => Err(Failure { code: code::REFUSED, ..why }),
            (Outcome::Unreachable, Err(why)) => {
                let hint = if socket_of(&self.servers.borrow().join(", ")).is_some() {
                    "the admin socket exists only while a secured node is running, and only that \
                     node's user and root can connect"
                } else if why.hint.is_empty() {
                    "run `dtask cluster status` to see which nodes are up"
                } else {
                    &why.hint
                };
                let failure = Failure::new(code::UNREACHABLE, &why.message).hint(hint);
                Err(Failure { no_effect: true, ..failure })
            }
            (Outcome::Busy | Outcome::Unreachable, Ok(answer)) => Ok(answer),
        }
    }

    fn now(&self) -> Now {
        let micros = u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        Now { mono: Instant::from_micros(micros), wall: when::now() }
    }
}

impl Services {
    fn new(channel: Channel) -> Self {
        let max = limits::MESSAGE_BYTES_MAX;
        Self {
            tasks: TaskServiceClient::new(channel.clone())
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
            overview: OverviewServiceClient::new(channel.clone()).max_decoding_message_size(max),
            queues: QueueServiceClient::new(channel.clone()).max_decoding_message_size(max),
            workers: WorkerAdminServiceClient::new(channel.clone()).max_decoding_message_size(max),
            cluster: ClusterServiceClient::new(channel.clone()).max_decoding_message_size(max),
            access: AccessServiceClient::new(channel).max_decoding_message_size(max),
            again: false,
        }
    }
}

/// What a status means for the call, and for the caller if it is final.
fn judge(status: &Status) -> (Verdict, Failure) {
    if let Some(fault) = Fault::from_status(status) {
        let retry_after = fault.0.retry_after.unwrap_or_default();
        let verdict = match fault.reason() {
            Some(Reason::NoLeader) => Verdict::NotLeader { leader: None },
            // Without a time to retry after it is final: a re-send whose id may be forgotten.
            Some(Reason::OutcomeUnknown) if fault.0.retry_after.is_some() => Verdict::Unknown,
            Some(Reason::Unavailable | Reason::QueueFull) => {
                Verdict::Busy { retry_after_ms: u64::try_from(retry_after).unwrap_or(0) }
            }
            _ => Verdict::Answered,
        };
        return (verdict, fault.into());
    }
    if net::is_closed(status) {
        let failure = Failure::new(code::REFUSED, "this cluster requires authentication");
        let hint = "pass --access FILE or set DTASK_ACCESS; on a node's machine, you can also use \
                    --socket DATA-DIRECTORY";
        return (Verdict::Answered, failure.hint(hint));
    }
    let text = status.message();
    match status.code() {
        // The transport's: the request may have arrived before it broke.
        Code::Unavailable
        | Code::Unknown
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Internal
        | Code::Aborted
        | Code::DataLoss => {
            (Verdict::Unknown, Failure::new(code::UNREACHABLE, format!("connection lost: {text}")))
        }
        Code::Ok
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Unauthenticated => {
            let message = format!("{:?}: {text}", status.code());
            let hint = "check that the server is a DTask node of the same version";
            (Verdict::Answered, Failure::new(code::REFUSED, message).hint(hint))
        }
    }
}

/// A connection to a node.
async fn connect(address: &str) -> Result<Channel, String> {
    let path = socket_of(address);
    let host = if path.is_some() { "localhost" } else { address };
    let endpoint = Endpoint::from_shared(format!("http://{host}"))
        .map_err(|_| "invalid address; use HOST:PORT".to_owned())?;
    let endpoint = endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE);
    #[cfg(not(madsim))]
    if let Some(path) = path {
        return net::reach_socket(&endpoint, path).await.map_err(|error| cause(&error));
    }
    net::reach(&endpoint).await.map_err(|error| cause(&error))
}

/// Spreads the retries of many callers.
#[cfg(not(madsim))]
fn seed() -> u64 {
    u64::from(std::process::id())
}

/// In simulation a run must not depend on the process that it happens in.
#[cfg(madsim)]
const fn seed() -> u64 {
    1
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn verdict(fault: Fault) -> Verdict {
        judge(&fault.into_status()).0
    }

    #[test]
    fn refusals_are_final_and_a_missing_leader_is_not() {
        assert_eq!(verdict(Fault::not_found("task", "a")), Verdict::Answered);
        assert_eq!(verdict(Fault::invalid("queue", "too long", "")), Verdict::Answered);
        assert_eq!(verdict(Fault::no_leader()), Verdict::NotLeader { leader: None });
        assert_eq!(verdict(Fault::outcome_unknown()), Verdict::Unknown);
        assert!(matches!(verdict(Fault::stopping()), Verdict::Busy { .. }));
    }

    #[test]
    fn a_broken_connection_leaves_the_outcome_unknown() {
        assert_eq!(judge(&Status::unknown("error reading a body")).0, Verdict::Unknown);
        assert_eq!(judge(&Status::unimplemented("no such service")).0, Verdict::Answered);
    }
}
