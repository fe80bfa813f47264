//! Converts worker protocol frames ([`crate::frame`]) to and from the messages of `worker.proto`.
//!
//! Decoding enforces the protocol's limits. A report is never refused for its size (P7.8): an
//! oversized result becomes a failure, and long text is truncated.

mod durable;
mod fields;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use dtask_proto::v1 as pb;
use dtask_proto::v1::leader_to_worker::Frame as ToWorker;
use dtask_proto::v1::worker_to_leader::Frame as ToLeader;

pub use self::fields::FrameError;
use self::fields::{check_len, name, names, positive, range, token, tokens};
use crate::frame::{
    Assignment, AttachedChunk, AttemptReport, Hello, LeaderFrame, Pipe, Progress, WorkerFrame,
};
use crate::id::{InstanceId, NodeId, RunNumber, SessionId, Token};
use crate::limits;
use crate::spec::TraceContext;
use crate::spec::destination::AllowedUrls;
use crate::spec::{AttemptOutcome, StopReason};
use crate::time::Timestamp;

/// Encodes a worker's frame. `session` is `None` only for `Hello`.
pub fn encode_worker_frame(session: Option<SessionId>, frame: WorkerFrame) -> pb::WorkerToLeader {
    let frame = match frame {
        WorkerFrame::Hello(hello) => ToLeader::Hello(encode_hello(hello)),
        WorkerFrame::Heartbeat { seq, tokens } => {
            ToLeader::Heartbeat(pb::WorkerHeartbeat { seq, tokens: numbers(tokens) })
        }
        WorkerFrame::Started(list) => ToLeader::Started(pb::WorkerStarted {
            attempts: list
                .into_iter()
                .map(|(token, at)| pb::StartedAttempt {
                    token: token.0,
                    started_at_us: at.as_micros(),
                })
                .collect(),
        }),
        WorkerFrame::Reports(list) => ToLeader::Reports(pb::WorkerReports {
            reports: list.into_iter().map(encode_report).collect(),
        }),
        WorkerFrame::Output { token, offset, data, end, attached } => {
            ToLeader::Output(pb::WorkerOutput {
                token: token.0,
                offset,
                data,
                end,
                attached: attached.is_some(),
                stderr: attached.is_some_and(|chunk| chunk.pipe == Pipe::Stderr),
                kept_from: attached.map_or(0, |chunk| chunk.retained_from),
            })
        }
        WorkerFrame::Draining => ToLeader::Draining(pb::WorkerDraining {}),
        WorkerFrame::Save { token, data } => {
            ToLeader::Save(pb::WorkerSave { token: token.0, data })
        }
        WorkerFrame::Progress(list) => ToLeader::Progress(pb::WorkerProgress {
            attempts: list.into_iter().map(|(token, it)| encode_progress(token, it)).collect(),
        }),
        WorkerFrame::Writes(list) => ToLeader::Writes(pb::WorkerWrites {
            writes: list.into_iter().map(durable::encode_write).collect(),
        }),
    };
    pb::WorkerToLeader { session: session.map_or(0, |s| s.0), frame: Some(frame) }
}

/// Decodes a worker's frame and its session id, which is `None` if it is zero.
pub fn decode_worker_frame(
    message: pb::WorkerToLeader,
) -> Result<(Option<SessionId>, WorkerFrame), FrameError> {
    let session = (message.session != 0).then_some(SessionId(message.session));
    let frame = match message.frame.ok_or(FrameError::Unknown)? {
        ToLeader::Hello(hello) => WorkerFrame::Hello(decode_hello(hello)?),
        ToLeader::Heartbeat(beat) => {
            WorkerFrame::Heartbeat { seq: beat.seq, tokens: tokens("tokens", beat.tokens)? }
        }
        ToLeader::Started(started) => {
            check_len("attempts", started.attempts.len(), limits::WORKER_HELD_MAX)?;
            WorkerFrame::Started(
                started
                    .attempts
                    .into_iter()
                    .map(|s| Ok((token(s.token)?, worker_time(s.started_at_us))))
                    .collect::<Result<_, FrameError>>()?,
            )
        }
        ToLeader::Reports(reports) => {
            check_len("reports", reports.reports.len(), limits::WORKER_HELD_MAX)?;
            WorkerFrame::Reports(
                reports.reports.into_iter().map(decode_report).collect::<Result<_, _>>()?,
            )
        }
        ToLeader::Output(chunk) => {
            check_len("data", chunk.data.len(), limits::RESULT_BYTES_MAX)?;
            WorkerFrame::Output {
                token: token(chunk.token)?,
                offset: chunk.offset,
                // The chunk may wait for a reader, so it must not keep the whole message alive.
                data: Bytes::copy_from_slice(&chunk.data),
                end: chunk.end,
                attached: chunk.attached.then_some(AttachedChunk {
                    pipe: if chunk.stderr { Pipe::Stderr } else { Pipe::Stdout },
                    retained_from: chunk.kept_from,
                }),
            }
        }
        ToLeader::Draining(pb::WorkerDraining {}) => WorkerFrame::Draining,
        ToLeader::Save(save) => {
            check_len("data", save.data.len(), limits::SAVED_BYTES_MAX)?;
            WorkerFrame::Save { token: token(save.token)?, data: save.data }
        }
        ToLeader::Progress(pb::WorkerProgress { attempts }) => {
            check_len("attempts", attempts.len(), limits::WORKER_HELD_MAX)?;
            let list = attempts.iter().map(|it| Ok((token(it.token)?, decode_progress(it))));
            WorkerFrame::Progress(list.collect::<Result<_, FrameError>>()?)
        }
        ToLeader::Writes(pb::WorkerWrites { writes }) => {
            check_len("writes", writes.len(), limits::WORKER_HELD_MAX)?;
            let list = writes.into_iter().map(durable::decode_write);
            WorkerFrame::Writes(list.collect::<Result<_, _>>()?)
        }
    };
    Ok((session, frame))
}

pub fn encode_leader_frame(frame: LeaderFrame) -> pb::LeaderToWorker {
    let frame = match frame {
        LeaderFrame::Welcome { session, lease_ttl_ms, heartbeat_ms, extends } => {
            ToWorker::Welcome(pb::SessionWelcome {
                session: session.0,
                lease_ttl_ms,
                heartbeat_ms,
                extends: numbers(extends),
            })
        }
        LeaderFrame::NotLeader { leader } => ToWorker::NotLeader(match leader {
            Some((id, address)) => {
                pb::SessionNotLeader { leader_id: id.0, leader: address.into_string() }
            }
            None => pb::SessionNotLeader::default(),
        }),
        LeaderFrame::Refused { reason } => {
            ToWorker::Refused(pb::SessionRefused { reason: reason.into_string() })
        }
        LeaderFrame::Open(list) => ToWorker::Open(pb::SessionOpen {
            assignments: list.into_iter().map(encode_assignment).collect(),
        }),
        LeaderFrame::Renewed { seq, extends } => {
            let dismissed = false;
            ToWorker::Renewed(pb::SessionRenewed { seq, extends: numbers(extends), dismissed })
        }
        // An older worker ignores `dismissed`, and sees a reply that matches no heartbeat.
        LeaderFrame::Dismiss => ToWorker::Renewed(pb::SessionRenewed {
            dismissed: true,
            ..pb::SessionRenewed::default()
        }),
        LeaderFrame::Stop { token, why } => {
            ToWorker::Stop(pb::SessionStop { token: token.0, reason: encode_stop(why).into() })
        }
        LeaderFrame::Acknowledged(ranges) => ToWorker::Acknowledged(pb::SessionAcknowledged {
            ranges: ranges
                .into_iter()
                .map(|(first, last)| pb::TokenRange { first: first.0, last: last.0 })
                .collect(),
        }),
        LeaderFrame::Follow { token, offset, attached } => {
            ToWorker::Follow(pb::SessionFollow { token: token.0, offset, attached })
        }
        LeaderFrame::Unfollow { token, attached } => {
            ToWorker::Unfollow(pb::SessionUnfollow { token: token.0, attached })
        }
        LeaderFrame::Taken { token, offset } => {
            ToWorker::Taken(pb::SessionTaken { token: token.0, offset })
        }
        LeaderFrame::Written(list) => ToWorker::Written(pb::SessionWritten {
            writes: list.into_iter().map(durable::encode_written).collect(),
        }),
    };
    pb::LeaderToWorker { frame: Some(frame) }
}

pub fn decode_leader_frame(message: pb::LeaderToWorker) -> Result<LeaderFrame, FrameError> {
    Ok(match message.frame.ok_or(FrameError::Unknown)? {
        ToWorker::Welcome(welcome) => LeaderFrame::Welcome {
            session: SessionId(positive("session", welcome.session)?),
            lease_ttl_ms: positive("lease_ttl_ms", welcome.lease_ttl_ms)?,
            heartbeat_ms: positive("heartbeat_ms", welcome.heartbeat_ms)?,
            extends: tokens("extends", welcome.extends)?,
        },
        ToWorker::NotLeader(other) => LeaderFrame::NotLeader {
            leader: (other.leader_id != 0 && !other.leader.is_empty())
                .then(|| (NodeId(other.leader_id), other.leader.into_boxed_str())),
        },
        ToWorker::Refused(refused) => {
            LeaderFrame::Refused { reason: refused.reason.into_boxed_str() }
        }
        ToWorker::Open(open) => {
            check_len("assignments", open.assignments.len(), limits::WORKER_HELD_MAX)?;
            LeaderFrame::Open(
                open.assignments.into_iter().map(decode_assignment).collect::<Result<_, _>>()?,
            )
        }
        ToWorker::Renewed(pb::SessionRenewed { dismissed: true, .. }) => LeaderFrame::Dismiss,
        ToWorker::Renewed(renewed) => {
            LeaderFrame::Renewed { seq: renewed.seq, extends: tokens("extends", renewed.extends)? }
        }
        ToWorker::Stop(stop) => LeaderFrame::Stop {
            why: match stop.reason() {
                pb::StopReason::Cancelled => StopReason::Cancelled,
                pb::StopReason::TimedOut => StopReason::TimedOut,
                pb::StopReason::Terminated => StopReason::Terminated,
                pb::StopReason::Unspecified => return Err(FrameError::Invalid { field: "reason" }),
            },
            token: token(stop.token)?,
        },
        ToWorker::Acknowledged(acknowledged) => {
            check_len("ranges", acknowledged.ranges.len(), limits::WORKER_HELD_MAX)?;
            LeaderFrame::Acknowledged(
                acknowledged.ranges.into_iter().map(range).collect::<Result<_, _>>()?,
            )
        }
        ToWorker::Follow(follow) => LeaderFrame::Follow {
            token: token(follow.token)?,
            offset: follow.offset,
            attached: follow.attached,
        },
        ToWorker::Unfollow(unfollow) => {
            LeaderFrame::Unfollow { token: token(unfollow.token)?, attached: unfollow.attached }
        }
        ToWorker::Taken(taken) => {
            LeaderFrame::Taken { token: token(taken.token)?, offset: taken.offset }
        }
        ToWorker::Written(pb::SessionWritten { writes }) => {
            let list = writes.into_iter().map(durable::decode_written);
            LeaderFrame::Written(list.collect::<Result<_, _>>()?)
        }
    })
}

fn encode_hello(hello: Hello) -> pb::WorkerHello {
    let urls = hello.urls.map(|urls| *urls).unwrap_or_default();
    pb::WorkerHello {
        name: hello.name.into_string(),
        instance: hello.instance.0,
        slots: hello.slots,
        kinds: strings(hello.kinds),
        queues: strings(hello.queues),
        labels: strings(hello.labels),
        tokens: numbers(hello.tokens),
        draining: hello.draining,
        durable: hello.durable,
        reads_key_run: hello.durable,
        app: hello.app.into_string(),
        allowed_urls: strings(urls.allowed),
        excluded_urls: strings(urls.excluded),
        lease_ms: u32::try_from(hello.lease.as_millis()).unwrap_or(u32::MAX),
    }
}

fn decode_hello(hello: pb::WorkerHello) -> Result<Hello, FrameError> {
    if hello.slots == 0 || hello.slots > limits::WORKER_SLOTS_MAX {
        return Err(FrameError::Invalid { field: "slots" });
    }
    let [allowed, excluded] = [hello.allowed_urls, hello.excluded_urls]
        .map(|list| Vec::from_iter(list.into_iter().map(Box::<str>::from)));
    Ok(Hello {
        name: name("name", hello.name)?,
        instance: InstanceId(positive("instance", hello.instance)?),
        slots: hello.slots,
        kinds: names("kinds", hello.kinds, limits::WORKER_KINDS_MAX)?,
        queues: names("queues", hello.queues, limits::WORKER_KINDS_MAX)?,
        labels: names("labels", hello.labels, limits::WORKER_LABELS_MAX)?,
        tokens: tokens("tokens", hello.tokens)?,
        draining: hello.draining,
        // Without `key_run`, a retry would repeat a step under another idempotency key (P19.8).
        durable: hello.durable && hello.reads_key_run,
        app: hello.app.into(),
        urls: (!allowed.is_empty()).then(|| Box::new(AllowedUrls { allowed, excluded })),
        lease: match hello.lease_ms {
            0 => limits::LEASE_TTL,
            ms => Duration::from_millis(ms.into()),
        },
    })
}

fn encode_report(report: AttemptReport) -> pb::AttemptReport {
    let (awaits, diverged) = durable::encode_suspension(report.suspension);
    pb::AttemptReport {
        token: report.token.0,
        outcome: encode_outcome(report.outcome).into(),
        started_at_us: report.started_at.map(Timestamp::as_micros),
        finished_at_us: report.finished_at.map(Timestamp::as_micros),
        exit_code: report.exit_code,
        not_retryable: !report.retryable,
        output: report.output,
        error: report.error.into_string(),
        error_class: report.error_class.into_string(),
        tail: report.tail,
        again_after_ms: report.again_after_ms,
        saved: report.saved,
        retry_after_ms: report.retry_after_ms,
        retry_exactly: report.retry_exactly,
        progress: report.progress.map(|progress| encode_progress(report.token, *progress)),
        not_started: report.not_started,
        awaits,
        diverged,
    }
}

fn encode_progress(token: Token, progress: Progress) -> pb::AttemptProgress {
    pb::AttemptProgress {
        token: token.0,
        percent: progress.percent.into(),
        note: progress.note.into_string(),
        data: progress.data.into_string().into(),
    }
}

/// Drops data that is not UTF-8, and so cannot be JSON.
fn decode_progress(progress: &pb::AttemptProgress) -> Progress {
    let data = core::str::from_utf8(&progress.data).unwrap_or_default();
    Progress::new(progress.percent, &progress.note).with_data(data)
}

fn decode_report(report: pb::AttemptReport) -> Result<AttemptReport, FrameError> {
    let outcome = match report.outcome() {
        pb::AttemptOutcome::Unspecified => return Err(FrameError::Invalid { field: "outcome" }),
        pb::AttemptOutcome::Succeeded => AttemptOutcome::Succeeded,
        pb::AttemptOutcome::Failed => AttemptOutcome::Failed,
        pb::AttemptOutcome::TimedOut => AttemptOutcome::TimedOut,
        pb::AttemptOutcome::Lost => AttemptOutcome::Lost,
        pb::AttemptOutcome::Cancelled => AttemptOutcome::Cancelled,
        pb::AttemptOutcome::Interrupted => AttemptOutcome::Interrupted,
    };
    let mut report = AttemptReport {
        token: token(report.token)?,
        outcome,
        started_at: report.started_at_us.map(worker_time),
        finished_at: report.finished_at_us.map(worker_time),
        exit_code: report.exit_code,
        retryable: !report.not_retryable,
        output: report.output,
        error: report.error.into_boxed_str(),
        error_class: report.error_class.into_boxed_str(),
        tail: report.tail,
        again_after_ms: report.again_after_ms,
        saved: report.saved,
        retry_after_ms: report.retry_after_ms,
        retry_exactly: report.retry_exactly,
        progress: report.progress.map(|progress| decode_progress(&progress).into()),
        not_started: report.not_started,
        suspension: durable::decode_suspension(&report.awaits, report.diverged),
    };
    report.enforce_limits();
    Ok(report)
}

/// Clamps a worker's timestamp, so that a broken clock cannot cause its results to be refused.
fn worker_time(micros: i64) -> Timestamp {
    Timestamp::from_micros(micros).clamped()
}

fn encode_assignment(assignment: Assignment) -> pb::AttemptAssignment {
    pb::AttemptAssignment {
        token: assignment.token.0,
        task_id: assignment.task_id.into_string(),
        task_name: assignment.task_name.into_string(),
        run: assignment.run.0,
        attempt: u32::from(assignment.attempt),
        kind: assignment.kind.into_string(),
        payload: assignment.payload,
        scheduled_for_us: assignment.scheduled_for.as_micros(),
        moved_from_us: assignment.moved_from.map_or(0, Timestamp::as_micros),
        run_timeout_ms: assignment.run_timeout_ms,
        stores_error_class: assignment.stores_error_class,
        follows_unknown_outcome: assignment.follows_unknown_outcome,
        at_most_once: assignment.at_most_once,
        step: assignment.step.into(),
        upstreams: assignment.upstreams,
        saved: assignment.saved,
        timezone: assignment.timezone.into(),
        tags: assignment
            .tags
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        traceparent: assignment.trace.parent().into(),
        tracestate: assignment.trace.state().into(),
        queue: assignment.queue.into(),
        journal: assignment.journal.map(|it| pb::RunJournal {
            entries: durable::encode_entries(it),
            key_run: assignment.key_run.map_or(0, |run| run.0),
            accepts_held_entries: assignment.accepts_held_entries,
        }),
    }
}

fn decode_assignment(assignment: pb::AttemptAssignment) -> Result<Assignment, FrameError> {
    check_len("payload", assignment.payload.len(), limits::PAYLOAD_BYTES_MAX)?;
    Ok(Assignment {
        token: token(assignment.token)?,
        // The ids and names of steps and notifications can exceed the limit for clients.
        task_id: assignment.task_id.into(),
        task_name: assignment.task_name.into(),
        run: RunNumber(assignment.run),
        key_run: assignment.journal.as_ref().map(|it| RunNumber(it.key_run)).filter(|it| it.0 != 0),
        accepts_held_entries: assignment.journal.as_ref().is_some_and(|it| it.accepts_held_entries),
        attempt: u16::try_from(assignment.attempt)
            .map_err(|_| FrameError::Invalid { field: "attempt" })?,
        kind: name("kind", assignment.kind)?,
        payload: assignment.payload,
        scheduled_for: Timestamp::from_micros(assignment.scheduled_for_us),
        moved_from: Some(assignment.moved_from_us)
            .filter(|it| *it != 0)
            .map(Timestamp::from_micros),
        run_timeout_ms: assignment.run_timeout_ms,
        stores_error_class: assignment.stores_error_class,
        follows_unknown_outcome: assignment.follows_unknown_outcome,
        at_most_once: assignment.at_most_once,
        step: assignment.step.into(),
        upstreams: assignment.upstreams,
        saved: assignment.saved,
        timezone: assignment.timezone.into(),
        queue: assignment.queue.into(),
        tags: assignment
            .tags
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        journal: assignment.journal.map(|it| durable::decode_entries(it.entries)).transpose()?,
        // A damaged trace context is no reason to refuse the attempt.
        trace: TraceContext::parse(&assignment.traceparent, &assignment.tracestate)
            .unwrap_or_default(),
    })
}

const fn encode_outcome(outcome: AttemptOutcome) -> pb::AttemptOutcome {
    match outcome {
        AttemptOutcome::Succeeded => pb::AttemptOutcome::Succeeded,
        AttemptOutcome::Failed => pb::AttemptOutcome::Failed,
        AttemptOutcome::TimedOut => pb::AttemptOutcome::TimedOut,
        AttemptOutcome::Lost => pb::AttemptOutcome::Lost,
        AttemptOutcome::Cancelled => pb::AttemptOutcome::Cancelled,
        AttemptOutcome::Interrupted => pb::AttemptOutcome::Interrupted,
    }
}

const fn encode_stop(why: StopReason) -> pb::StopReason {
    match why {
        StopReason::Cancelled => pb::StopReason::Cancelled,
        StopReason::TimedOut => pb::StopReason::TimedOut,
        StopReason::Terminated => pb::StopReason::Terminated,
    }
}

fn numbers(tokens: Vec<Token>) -> Vec<u64> {
    tokens.into_iter().map(|token| token.0).collect()
}

fn strings(list: Vec<Box<str>>) -> Vec<String> {
    list.into_iter().map(Into::into).collect()
}
