//! The cluster client of a command, which turns errors into messages, hints and exit codes.

use std::io::{Write as _, stderr};
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_client::net::socket_path_of;
use dtask_client::{ClientConfig, ClusterClient, Error, SendError, Services};
use dtask_core::client::ResendPolicy;
use futures_util::TryFutureExt as _;
use tonic::{Response, Status};

use crate::failure::{Failure, code};

/// A [`ClusterClient`] that returns [`Failure`]s and prints a note when a request is slow.
#[derive(Debug)]
pub(crate) struct Client(ClusterClient);

impl Client {
    pub(crate) fn new(servers: &[String], config: ClientConfig) -> Self {
        Self(ClusterClient::new(servers, config).on_slow_request(print_slow_request))
    }

    /// Returns a client with the same credentials that sends requests only to `address`.
    pub(crate) fn for_node(&self, address: String) -> Self {
        Self::new(&[address], self.config().clone())
    }

    pub(crate) const fn config(&self) -> &ClientConfig {
        self.0.config()
    }

    pub(crate) fn last_server(&self) -> Option<String> {
        self.0.last_server()
    }

    /// Sends a request, and resends it as far as `repeat` allows.
    pub(crate) fn call<T: Send, F>(
        &self,
        repeat: ResendPolicy,
        request: impl Fn(Services) -> F + Sync,
    ) -> impl Future<Output = Result<T, Failure>>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.call_with_wait(Duration::ZERO, repeat, request)
    }

    /// Like [`Client::call`], for a request that the node may hold for `wait`.
    pub(crate) fn call_with_wait<T: Send, F>(
        &self,
        wait: Duration,
        repeat: ResendPolicy,
        request: impl Fn(Services) -> F + Sync,
    ) -> impl Future<Output = Result<T, Failure>>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.0.call(wait, repeat, request).map_err(|error| self.failure(error))
    }

    /// Handles the status that ended a stream. Succeeds if the caller should open the stream again.
    pub(crate) async fn stream_failed(&self, status: &Status) -> Result<(), Failure> {
        self.0.stream_failed(status).await.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: Error) -> Failure {
        let servers = self.0.servers().join(", ");
        match error {
            Error::Refused(cause) => send_failure(cause, &servers),
            Error::Busy { cause, refusal: _ } => {
                Failure { code: code::REFUSED, ..send_failure(cause, &servers) }
            }
            Error::Unreachable(cause) => {
                let Failure { message, hint, .. } = send_failure(cause, &servers);
                let hint = if socket_path_of(&servers).is_some() {
                    "the admin socket exists only while a secured node is running, and only that \
                     node's user and root can connect"
                } else if hint.is_empty() {
                    "run `dtask cluster status` to see which nodes are up"
                } else {
                    &hint
                };
                Failure { no_effect: true, ..Failure::new(code::UNREACHABLE, message).hint(hint) }
            }
            Error::OutcomeUnknown(ResendPolicy::Read | ResendPolicy::SameId) => {
                ApiError::outcome_unknown().into()
            }
            Error::OutcomeUnknown(ResendPolicy::Once) => Failure::from(ApiError::outcome_unknown())
                .hint("check whether the request was applied before you repeat it"),
        }
    }
}

fn send_failure(cause: SendError, servers: &str) -> Failure {
    let with_code = |code| Failure::new(code, cause.to_string()).hint(cause.hint());
    match cause {
        SendError::Api(fault) => fault.into(),
        SendError::WrongPort { .. } => with_code(code::USAGE),
        SendError::AuthenticationRequired | SendError::Unexpected { .. } => {
            with_code(code::REFUSED)
        }
        SendError::NotSent | SendError::TimedOut | SendError::ConnectionLost(_) => {
            with_code(code::UNREACHABLE)
        }
        SendError::Connect { .. } => with_code(code::UNREACHABLE).hint(format!(
            "check that a scheduler is running at {servers}; start a local one with `dtask dev`, \
             or set the address with --server"
        )),
    }
}

fn print_slow_request(cause: &SendError, left: Duration) {
    let seconds = left.as_secs();
    // A request that waits for a task without a time limit has a year left.
    let limit = (seconds < 86_400).then(|| format!(" for up to {seconds} more seconds"));
    let _nowhere_to_report =
        writeln!(stderr(), "note: {cause}; retrying{}", limit.unwrap_or_default());
}
