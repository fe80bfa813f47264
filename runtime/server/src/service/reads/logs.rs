//! `StreamLogs`: an attempt's output, live from its worker through the leader, or its stored tail.

use std::time::Duration;

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::api::{Reply, Request};
use dtask_core::id::{RunNumber, Token};
use dtask_core::state::view::AttemptView;
use dtask_core::tail;
use dtask_proto::v1;
use tokio::time::Instant;
use tonic::Streaming;

use crate::host::inbox::ReplyStream;
use crate::service::forward::{StreamConnection, TaskClient};
use crate::service::replies::{FromReply as _, Output};
use crate::service::{Api, NotServed, not_served};

/// Without `follow`, the stream ends when the worker sends nothing for this long.
const IDLE_MAX: Duration = Duration::from_millis(500);
/// Without `follow`, the stream ends after this many bytes, a few times the worker's buffer,
/// because a command may print continuously.
const SNAPSHOT_BYTES_MAX: usize = 4 << 20;
/// Without `follow`, the stream ends after this time.
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(5);
/// In effect no limit: a following client ends the stream itself.
const FOLLOW_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The stream of one attempt's output.
pub struct LogReader {
    source: LogSource,
    /// Continue until the attempt has finished.
    follow: bool,
    /// The offset of the next byte to send.
    offset: u64,
    /// When the stream began, and how many bytes it has sent.
    sent: (Instant, usize),
}

enum LogSource {
    /// This node is the leader, and relays the worker's output.
    Local(ReplyStream),
    Leader(Box<(Streaming<v1::LogChunk>, StreamConnection)>),
    /// The stored tail, unless it has been sent.
    Stored(Option<v1::LogChunk>),
}

impl Api {
    pub async fn logs(&self, mut request: v1::StreamLogsRequest) -> Result<LogReader, ApiError> {
        self.qualify_id(&mut request.task_id);
        let meant = self.selected_attempt(&mut request).await?;
        self.check_task_scope(&request.task_id).await?;
        let token = match meant {
            Some(view) if view.outcome.is_some() => return Ok(stored_reader(&request, view)),
            Some(view) => Some(view.token),
            None => None,
        };
        let (follow, offset) = (request.follow, request.offset);
        let reader = |source| LogReader { source, follow, offset, sent: (Instant::now(), 0) };
        let follow_request =
            Request::Follow { id: request.task_id.as_str().into(), token, offset, attached: false };
        let mut pieces =
            self.node.request_stream(follow_request, self.context.quota.clone()).await?;
        // The first reply tells where the output is.
        let wait = if follow { FOLLOW_MAX } else { IDLE_MAX };
        match tokio::time::timeout(wait, pieces.next()).await {
            Ok(Some(Reply::Rejected(rejection))) => {
                match not_served(self.context.forwarded, rejection) {
                    NotServed::Forward(address) => {
                        let read = |mut client: TaskClient| async move {
                            client.stream_logs(self.forwarded_request(request)).await
                        };
                        let stream = self.leaders.stream(&address, read).await?;
                        Ok(reader(LogSource::Leader(Box::new(stream))))
                    }
                    NotServed::Refused(error) => Err(error),
                }
            }
            Ok(Some(Reply::NotLive { .. })) => self.finished_log(&request, token).await,
            Ok(Some(first)) => {
                // The task may have moved to another queue during the wait.
                self.check_task_scope(&request.task_id).await?;
                pieces.put_back(first);
                Ok(reader(LogSource::Local(pieces)))
            }
            Ok(None) => Err(ApiError::stopping()),
            // The attempt has printed nothing yet.
            Err(_) => Ok(reader(LogSource::Stored(None))),
        }
    }

    /// The attempt that the request selects, or `None` to follow the current one. Fills in
    /// `task_id` if the request has only an execution id.
    async fn selected_attempt(
        &self,
        request: &mut v1::StreamLogsRequest,
    ) -> Result<Option<AttemptView>, ApiError> {
        if let Some(id) = request.execution_id {
            let row = self.attempt(Token(id), false).await?;
            if !request.task_id.is_empty() && *row.task_id != *request.task_id {
                return Err(ApiError::not_found("this task's execution", &id.to_string()));
            }
            self.check_attempt_scope(&row).await?;
            request.task_id = row.task_id.into();
            return Ok(Some(row.view));
        }
        if request.run.is_none() && request.follow {
            return Ok(None);
        }
        self.check_run_exists(&request.task_id, request.run, false).await?;
        self.latest_attempt(&request.task_id, request.run.map(RunNumber)).await
    }

    pub(in crate::service) async fn latest_attempt(
        &self,
        task_id: &str,
        run: Option<RunNumber>,
    ) -> Result<Option<AttemptView>, ApiError> {
        let live = self.live(task_id, false).await?;
        let (serial, live) =
            live.map_or((None, Vec::new()), |it| (Some(it.task.serial), it.attempts));
        let fits = |view: &AttemptView| run.is_none_or(|run| view.run == run);
        let newest = live.into_iter().filter(fits).max_by_key(|view| view.token);
        match newest {
            Some(view) if view.outcome.is_some() => self.full_attempt(task_id, view.token).await,
            Some(view) => Ok(Some(view)),
            None => self.latest_stored(task_id, serial, run).await,
        }
    }

    async fn latest_stored(
        &self,
        task_id: &str,
        serial: Option<u64>,
        run: Option<RunNumber>,
    ) -> Result<Option<AttemptView>, ApiError> {
        let Some(history) = self.history().await? else { return Ok(None) };
        let only = self.check_task_scope(task_id).await?.or(serial);
        let latest = history
            .latest_execution(task_id, run)
            .await
            .map_err(|away| self.history_failed(&away))?;
        let latest = latest.filter(|row| only.is_none_or(|it| it == row.incarnation));
        let losses = self.losses(history, task_id, run).await?;
        if let Err(error) = losses.check_task() {
            // A live task is affected only if the row of an earlier task with its id hides its executions.
            let row = history.task(task_id).await.map_err(|away| self.history_failed(&away))?;
            if serial.is_none_or(|serial| row.is_some_and(|row| row.serial != serial)) {
                return Err(error);
            }
        }
        losses.check_latest(latest.as_ref().map(|row| row.view.token))?;
        Ok(latest.map(|row| row.view))
    }

    /// The log of a task that has left memory.
    async fn finished_log(
        &self,
        request: &v1::StreamLogsRequest,
        token: Option<Token>,
    ) -> Result<LogReader, ApiError> {
        let view = match token {
            Some(token) => Some(self.attempt(token, false).await?.view),
            None => self.latest_attempt(&request.task_id, request.run.map(RunNumber)).await?,
        };
        if let Some(view) = view {
            return Ok(stored_reader(request, view));
        }
        // There is no attempt, so the log is empty, unless the task does not exist either.
        self.read_task(&request.task_id, false).await?;
        Ok(LogReader {
            source: LogSource::Stored(None),
            follow: false,
            offset: request.offset,
            sent: (Instant::now(), 0),
        })
    }
}

/// A reader for an attempt's stored tail, from the requested offset.
fn stored_reader(request: &v1::StreamLogsRequest, view: AttemptView) -> LogReader {
    let (begin, data) = tail::read(&view.tail);
    let offset = begin.max(request.offset);
    let skip = usize::try_from(offset - begin).unwrap_or(usize::MAX).min(data.len());
    let piece = chunk(view.token, request.offset, (offset, data.slice(skip..)));
    let piece = v1::LogChunk { end: view.outcome.is_some(), ..piece };
    LogReader {
        source: LogSource::Stored(Some(piece)),
        follow: false,
        offset,
        sent: (Instant::now(), 0),
    }
}

impl LogReader {
    /// Whether the stream waits for new output.
    pub const fn is_live(&self) -> bool {
        match self.source {
            LogSource::Local(_) | LogSource::Leader(_) => self.follow,
            LogSource::Stored(_) => false,
        }
    }

    pub async fn next(&mut self) -> Option<Result<v1::LogChunk, ApiError>> {
        let (since, bytes) = self.sent;
        let left = SNAPSHOT_TIME_MAX.saturating_sub(since.elapsed());
        let wait = if self.follow { FOLLOW_MAX } else { IDLE_MAX.min(left) };
        let has_had_enough = !self.follow && bytes >= SNAPSHOT_BYTES_MAX;
        let reply = match &mut self.source {
            LogSource::Stored(chunk) => return chunk.take().map(Ok),
            LogSource::Leader(stream) => {
                return match stream.0.message().await {
                    Ok(chunk) => chunk.map(Ok),
                    Err(status) => Some(Err(
                        ApiError::from_status(&status).unwrap_or_else(ApiError::no_leader)
                    )),
                };
            }
            LogSource::Local(_) if has_had_enough => return None,
            LogSource::Local(pieces) => tokio::time::timeout(wait, pieces.next()).await,
        };
        // The stream ends if the client read too slowly, or the node is stopping. The client then
        // resumes by offset.
        let output = reply.ok()?.ok_or_else(ApiError::no_leader).and_then(Output::from_reply);
        if !matches!(output, Ok(Output { end: false, .. })) {
            self.source = LogSource::Stored(None);
        }
        Some(output.map(|Output { token, offset, data, end, stderr: _ }| {
            let piece = chunk(token, self.offset, (offset, data));
            self.sent.1 += piece.data.len();
            self.offset = offset + piece.data.len() as u64;
            v1::LogChunk { end, ..piece }
        }))
    }
}

/// A chunk for a client at the offset `expected`. Bytes skipped in between count as missing.
pub(super) fn chunk(token: Token, expected: u64, (offset, data): (u64, Bytes)) -> v1::LogChunk {
    let missing = offset.saturating_sub(expected);
    v1::LogChunk { execution_id: token.0, offset, data, missing, ..v1::LogChunk::default() }
}
