//! Describes a wait behind a concurrency key, with what the leader's samples add to it.

use alloc::vec::Vec;

use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;

use super::{Causes, DELAY_MAX, Line, Wait};
use crate::why::source::{Reader, Source};
use crate::why::specs::Spec;
use crate::why::{Caveat, Claim, Code, Doubt, Span, lines};

impl Causes<'_> {
    /// The span of a run that was behind its key at `at`, with its other `possible` causes.
    pub(super) fn key_wait<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        spec: &Spec<'_>,
        at: Timestamp,
        change: u64,
        mut possible: Vec<WaitCode>,
    ) -> Span {
        let Some(line) = self.lines.get(&spec.place()) else {
            return Span { possible, ..lines::key_wait(spec) };
        };
        // In a paused queue, the run would not have started with a free key either.
        if let Some(pause) = self.queue_pause(reader, line, wait, at, change) {
            return Span { possible: alloc::vec![WaitCode::KeyLimit], ..pause };
        }
        let [closed, contended, reason] = [&line.key, &line.contended, &line.reasons]
            .map(|record| record.at(reader, at, wait.to, change));
        if [contended, reason].into_iter().flatten().any(is_key_limit) {
            let named = closed.filter(|it| is_key_limit(it)).cloned();
            return Span { possible, ..named.unwrap_or_else(|| lines::key_wait(spec)) };
        }
        if self.holders_outlast_takeover(reader, line, wait, at, change) {
            let mut span = Span { possible, ..lines::key_wait(spec) };
            span.claims.push(Claim::Caveat(Caveat::AbsentLeader));
            return span;
        }
        // A key stays held while no leader can commit the results of its holders.
        if [contended, reason].into_iter().flatten().any(may_lack_leader) {
            let possible = alloc::vec![WaitCode::KeyLimit, WaitCode::NoLeader];
            let span = Span { possible, ..Span::unknown(Doubt::LeaderChanged) };
            return self.with_doubted_pauses(reader, wait, at, change, span);
        }
        // A key with room still queues similar runs one at a time, so they share one wait.
        if let Some(span) = reason.filter(|it| is_shared_limit(it) || lacks_workers(it))
            && let Code::Wait(code) = span.code
        {
            possible.push(code);
            possible.extend(&span.possible);
        }
        Span { possible, ..lines::key_wait(spec) }
    }

    /// Whether the key's holders still kept the run waiting once the next leader could have
    /// committed their results. The wait then outlasted a leader that may have failed by `at`.
    fn holders_outlast_takeover<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        line: &Line,
        wait: &Wait<'_>,
        at: Timestamp,
        change: u64,
    ) -> bool {
        let Some((takeover, holders)) = line.key.holders_before_takeover(at) else { return false };
        let later = takeover + DELAY_MAX;
        let sample = line.key.at(reader, later, wait.to, change);
        !holders.is_empty()
            && later < self.ready_at(wait).unwrap_or(wait.to)
            && line.key.at(reader, at, wait.to, change).is_some()
            && sample.is_some_and(|it| holders.iter().all(|task| it.tasks.contains(task)))
    }
}

pub(super) fn is_key_limit(span: &Span) -> bool {
    span.code == Code::Wait(WaitCode::KeyLimit)
}

/// Whether a span is about a limit for which the runs of a line compete.
pub(super) const fn is_shared_limit(span: &Span) -> bool {
    use WaitCode::{NoFreeSlot, QueueLimit, RateLimit};
    matches!(span.code, Code::Wait(NoFreeSlot | QueueLimit | RateLimit))
}

const fn lacks_workers(span: &Span) -> bool {
    matches!(span.code, Code::Wait(WaitCode::NoWorkerForType | WaitCode::NoWorkerForLabels))
}

fn may_lack_leader(span: &Span) -> bool {
    span.code == Code::Unknown && span.possible.contains(&WaitCode::NoLeader)
}
