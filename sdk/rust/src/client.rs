//! The client and its construction. Its operations are in the submodules.

mod control;
mod list;
mod logs;
mod read;
mod submit;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use dtask_client::api::when;
use dtask_core::time::Timestamp;
use dtask_server::serve::skipping::Calendar;

pub use self::list::Filter;
pub use self::submit::{Accepted, Submitted};
use crate::line::Line;
use crate::middleware::submit::Layer;
use crate::middleware::{NextSubmit, Submission};
use crate::{Error, environment};

/// A client for submitting and managing tasks in a DTask cluster.
///
/// Clones share their connections. Each request looks for a leader for up to 30 seconds. If a
/// response is lost, the client repeats the request in a way that the cluster applies only once.
/// Any request can fail with `UNREACHABLE` or an authentication error, and a request that changes
/// something can fail with `OUTCOME_UNKNOWN`; see [`Error::reason`].
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) line: Line,
    /// The test kit's simulated clock, which replaces the system clock.
    calendar: Option<Calendar>,
    /// Outermost first. The wrapper keeps `Client` unwind safe, as it is without middleware.
    pub(crate) middleware: Arc<AssertUnwindSafe<Vec<Layer>>>,
}

impl Client {
    /// Creates a client that is configured by environment variables.
    ///
    /// The node addresses come from `DTASK_SERVER`, or else from the access file in `DTASK_ACCESS`.
    /// The default is `127.0.0.1:7100`, where `dtask dev` listens. `DTASK_NAMESPACE` selects the
    /// namespace. The client connects on its first request.
    ///
    /// # Errors
    /// The same as for [`Client::new`].
    pub fn from_env() -> Result<Self, Error> {
        Self::new(Vec::<String>::new())
    }

    /// Creates a client for the scheduler nodes at the given gRPC addresses (`host:port`).
    ///
    /// An empty list selects the addresses as [`Client::from_env`] does. If `DTASK_ACCESS` is set,
    /// the whole process authenticates with the token in that access file.
    ///
    /// # Errors
    /// - `SETUP` if the access file is unreadable or invalid, or the client's thread cannot start.
    /// - `FIELD_INVALID` if `DTASK_NAMESPACE` is not a valid name.
    pub fn new(servers: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::of(environment::enter(servers.into_iter().map(Into::into).collect())?, None)
    }

    pub(crate) fn of(servers: Vec<String>, calendar: Option<Calendar>) -> Result<Self, Error> {
        let line = Line::to(servers).map_err(Error::setup)?;
        Ok(Self { line, calendar, middleware: Arc::default() })
    }

    /// Adds middleware that wraps each [`Client::submit`] and [`Client::submit_many`]. The first
    /// one added is outermost. Existing clones of the client are not affected.
    ///
    /// The middleware can change the tasks before it calls [`NextSubmit::run`], or return
    /// [`Error::rejected`] instead. It runs once even if the request has to be resent, and does not
    /// run for [`Client::schedule`].
    ///
    /// ```
    /// let client = dtask::Client::from_env()?.middleware(async |mut submission, next| {
    ///     for task in submission.tasks_mut() {
    ///         task.set_tag("service", "checkout");
    ///     }
    ///     next.run(submission).await
    /// });
    /// # Ok::<(), dtask::Error>(())
    /// ```
    #[must_use]
    pub fn middleware<F>(
        self,
        middleware: impl Fn(Submission, NextSubmit) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Vec<Accepted>, Error>> + Send + 'static,
    {
        let layers = self.middleware.iter().cloned().chain([Layer::new(middleware)]).collect();
        Self { middleware: Arc::new(AssertUnwindSafe(layers)), ..self }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.calendar.as_ref().map_or_else(when::now, Calendar::now)
    }
}
