//! Counts which request variants, request and spec fields, and log commands the workload generates.
//!
//! The patterns here are exhaustive, so a new variant or field does not compile until it is listed.
//! Each listed one is a required probe: `--probed-within` fails if no seed gives it a non-default
//! value. An exempt field is bound to `_`, and an exempt variant follows `-`, with the reason.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::api::{
    ArchivedTask, BackfillRange, Event, ExpectedVersion, MembershipRequest, Mutation, Request,
    TaskFilter,
};
use dtask_core::grant::{FormerSecret, Role, Session, SessionKind, TokenGrant};
use dtask_core::id::{Incarnation, NodeId, RunNumber, Serial, Token};
use dtask_core::member::NodeInfo;
use dtask_core::spec::calendars::{Calendar, CalendarRule, ClosedDate, ClosedWindow, OnClosed};
use dtask_core::spec::task::Absence;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{
    Backoff, Conditions, Debounce, DstFold, DstGap, ExcludedDate, Hooks, Misfire, NewTask,
    NotifyEvent, NotifyTargets, OnFailure, Overlap, Profile, QuotasUpdate, Rate, Recurrence,
    RecurrenceRule, RetryPolicy, Schedule, ScheduleDetails, SettingsUpdate, StrictDedup,
    TaskMetadata, TraceContext, UpstreamResult, WorkerRequirements,
};
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{
    Command, LimitsPatch, MissedFires, Patch, RerunKind, RunInput, SetCalendar,
};
use dtask_core::time::Timestamp;

/// How often each variant occurred, and each field had a non-default value. A name is added with a
/// count of 0 as soon as the value that contains it occurs.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    /// Adds another seed's counts.
    pub(super) fn add(&mut self, other: &Self) {
        for (name, count) in other.counts() {
            *self.0.entry(name).or_default() += count;
        }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(name, count)| (*name, *count))
    }

    /// Returns the new count.
    fn count(&mut self, name: &'static str, is_set: bool) -> u64 {
        let count = self.0.entry(name).or_default();
        *count += u64::from(is_set);
        *count
    }
}

/// A value whose variants and fields are counted.
pub(super) trait Cover {
    /// Counts the parts of the value, and returns whether it differs from the default. A value with
    /// parts of its own always does, since its parts are counted instead.
    fn cover(&self, coverage: &mut Coverage) -> bool;
}

/// Implements [`Cover`] for each type from its patterns, each followed by the fields that it binds.
macro_rules! cover {
    ($($type:ty {
        $($pattern:pat $(=> [$($field:ident),*])?,)*
    } $(- { $($exempt:pat => $reason:literal,)* })?)*) => {$(
        #[deny(unused_variables)]
        impl Cover for $type {
            fn cover(&self, coverage: &mut Coverage) -> bool {
                let variant = match self {
                    $($pattern => {
                        $($(
                            let is_set = $field.cover(coverage);
                            let name = concat!(stringify!($field), " of ", stringify!($pattern));
                            coverage.count(name, is_set);
                        )*)?
                        stringify!($pattern)
                    })*
                    $($($exempt => $reason,)*)?
                };
                if coverage.count(variant, true) == 1 {
                    $(coverage.count(stringify!($pattern), false);)*
                }
                true
            }
        }
    )*};
}

cover! {
    Request {
        Request::Submit(tasks) => [tasks],
        Request::Resubmit(tasks) => [tasks],
        Request::Task { id, stale } => [id, stale],
        Request::Tasks { ids, filter, cursor, limit, stale } => [ids, filter, cursor, limit, stale],
        Request::Upcoming { filter, after, limit, stale } => [filter, after, limit, stale],
        Request::Attempts { id, with_output: whole, stale } => [id, whole, stale],
        Request::Wait { id, run } => [id, run],
        Request::Settings { stale } => [stale],
        Request::Calendars { with_uses, stale } => [with_uses, stale],
        Request::Queues { only, stale } => [only, stale],
        Request::Follow { id, token, offset, attached } => [id, token, offset, attached],
        Request::Workers,
        Request::Troubles,
        Request::Cluster,
        Request::Barrier,
        Request::Backup,
        Request::Members(change) => [change],
        Request::Transfer { to } => [to],
        Request::Dismiss { worker } => [worker],
        Request::Mutate(mutation) => [mutation],
    } - {
        Request::Results(_) => "pushed results, which the simulator of the runtime asks for",
    }
    Mutation {
        Mutation::Cancel { id, run, request, retry } => [id, run, request, retry],
        Mutation::Claim { request, content } => [request, content],
        Mutation::Trigger { id, kind: wish, ignore_overlap: beside, payload, upstreams: recalled, request, retry, past, stored_run }
            => [id, wish, beside, payload, recalled, request, retry, past, stored_run],
        Mutation::Delete { id, cancel, past } => [id, cancel, past],
        Mutation::Erase { id, serial } => [id, serial],
        Mutation::SendEvent(event) => [event],
        Mutation::Update { task, expected: seen } => [task, seen],
        Mutation::Pause { id, note } => [id, note],
        Mutation::Resume { id, missed, past } => [id, missed, past],
        Mutation::Backfill { id, range, request, retry } => [id, range, request, retry],
        Mutation::SetQueuePause { queue, pause } => [queue, pause],
        Mutation::SkipAhead,
        Mutation::SetQueueLimits { queue, new } => [queue, new],
        Mutation::SetTokenGrant { name, pass } => [name, pass],
        Mutation::UpdateSettings(update) => [update],
        Mutation::SetCalendar(change) => [change],
    }
    MembershipRequest {
        // `was` is exempt: only a node that already has an id sets it, and such a node never asks
        // to join here.
        MembershipRequest::Join { incarnation, previous_id: _, member } => [incarnation, member],
        MembershipRequest::Remove { node } => [node],
        MembershipRequest::Seats { count } => [count],
    }
    TaskFilter {
        TaskFilter {
            statuses, kind, queue, name, owner, tags, created_after, created_before, recurring,
            one_off, failing, unplanned, prefix,
        } => [
            statuses, kind, queue, name, owner, tags, created_after, created_before, recurring,
            one_off, failing, unplanned, prefix
        ],
    }
    Event {
        Event { id, run, name, value, if_waiting, request, retry }
            => [id, run, name, value, if_waiting, request, retry],
    }
    BackfillRange { BackfillRange { from, to, parallel, dry_run } => [from, to, parallel, dry_run], }
    ExpectedVersion { ExpectedVersion { serial, revision } => [serial, revision], }
    // `view` is exempt: the cluster writes it, not the workload.
    ArchivedTask { ArchivedTask { view: _, as_of, before_gap } => [as_of, before_gap], }
    RerunKind { RerunKind::Trigger, RerunKind::RetryLatest, RerunKind::Retry(run) => [run], }
    MissedFires { MissedFires::Skip, MissedFires::Run, }
    LimitsPatch { LimitsPatch { concurrency, rate, per_key, key_rate, burst, ordered } => [concurrency, rate, per_key, key_rate, burst, ordered], }
    Patch<u32> { Patch::<u32>::Keep, Patch::<u32>::Clear, Patch::<u32>::Set(n) => [n], }
    Patch<Rate> { Patch::Keep, Patch::Clear, Patch::Set(rate) => [rate], }
    Rate { Rate { starts, period_ms } => [starts, period_ms], }
    TokenGrant {
        // `hash` is exempt because it is random, and `created_at` because the leader overwrites it.
        TokenGrant { hash: _, role, kinds, queues, namespaced: inside, created_at: _, expires_at: until, former, children, session }
            => [role, kinds, queues, inside, until, former, children, session],
    }
    Session { Session { kind, subject, parent } => [kind, subject, parent], }
    SessionKind { SessionKind::Browser, SessionKind::Cli, SessionKind::Workload, }
    SetCalendar { SetCalendar { name, calendar, revision } => [name, calendar, revision], }
    ClosedDate { ClosedDate { date, name } => [date, name], }
    ClosedWindow { ClosedWindow { from, until, name } => [from, until, name], }
    Role { Role::Worker, Role::Read, Role::Submit, Role::Operate, Role::Admin, Role::Metrics, }
    SettingsUpdate {
        SettingsUpdate {
            notify, late_after_ms, node_fault_after_ms, ui_url, retain_ms, retain_existing, quotas,
            trouble_after_ms, retain_failed_ms, retain_audit_ms,
        } => [
            notify, late_after_ms, node_fault_after_ms, ui_url, retain_ms, retain_existing, quotas,
            trouble_after_ms, retain_failed_ms, retain_audit_ms
        ],
    }
    QuotasUpdate {
        QuotasUpdate { live_tasks_max, dedup_ids_max, namespace_quota, clears_namespaces, namespaces, strict_dedup }
            => [live_tasks_max, dedup_ids_max, namespace_quota, clears_namespaces, namespaces, strict_dedup],
    }
    NotifyTargets { NotifyTargets { tasks, node, trouble } => [tasks, node, trouble], }

    Absence { Absence { is_generated, as_of } => [is_generated, as_of], }
    NewTask {
        NewTask { id, name, payload, priority, schedule, profile, archived_upstreams: recalled, absent_as_of, trace }
            => [id, name, payload, priority, schedule, profile, recalled, absent_as_of, trace],
    }
    Profile {
        Profile { kind, queue, retry, run_timeout_ms, key, debounce, about, conditions }
            => [kind, queue, retry, run_timeout_ms, key, debounce, about, conditions],
    }
    RetryPolicy {
        RetryPolicy { max_retries, backoff, backoff_base_ms, backoff_max_ms, no_retry_exit }
            => [max_retries, backoff, backoff_base_ms, backoff_max_ms, no_retry_exit],
    }
    Backoff { Backoff::Fixed, Backoff::Exponential, }
    Debounce {
        Debounce::BufferOne,
        Debounce::BufferLatest { postpone_max_ms } => [postpone_max_ms],
    }
    TaskMetadata { TaskMetadata { owner, tags } => [owner, tags], }
    Conditions {
        Conditions {
            queue_timeout_ms, deadline_ms, at_most_once, needs, after, on_failure, notify,
            late_after_ms, retain_ms, no_default_notify,
            unique, unique_for_ms, hooks, hook_retries, lost_retries,
        } => [
            queue_timeout_ms, deadline_ms, at_most_once, needs, after, on_failure, notify,
            late_after_ms, retain_ms, no_default_notify,
            unique, unique_for_ms, hooks, hook_retries, lost_retries
        ],
    }
    Hooks { Hooks { on_finish, on_failure, queue } => [on_finish, on_failure, queue], }
    WorkerRequirements {
        WorkerRequirements { require, prefer, extra_slots: more_slots, broadcast, durable }
            => [require, prefer, more_slots, broadcast, durable],
    }
    OnFailure { OnFailure::Skip, OnFailure::Run, OnFailure::Fail, OnFailure::Only, }
    NotifyEvent { NotifyEvent::Failure, NotifyEvent::Recovered, NotifyEvent::Late, NotifyEvent::Missed, NotifyEvent::Overlap, }
    WorkflowStep { WorkflowStep { name, after, on_failure, work } => [name, after, on_failure, work], }
    StepTask {
        StepTask { priority, profile, payload, reused_result: taken_over } => [priority, profile, payload, taken_over],
    }
    // `fate` is exempt: it is read from history, not drawn.
    // Only `apply` gives a result a class.
    UpstreamResult {
        UpstreamResult { outcome: _, execution, output, error_class: _ } => [execution, output],
    }
    Schedule { Schedule::Now, Schedule::At(at) => [at], Schedule::Recurring(rule) => [rule], }
    Recurrence {
        Recurrence { rule, misfire, catch_up_ms, overlap, details }
            => [rule, misfire, catch_up_ms, overlap, details],
    }
    RecurrenceRule {
        RecurrenceRule::Every { period_ms, start } => [period_ms, start],
        RecurrenceRule::Cron { expr, zone, gap, fold } => [expr, zone, gap, fold],
    }
    DstGap { DstGap::Auto, DstGap::Skip, DstGap::Next, }
    DstFold { DstFold::Auto, DstFold::First, DstFold::Second, DstFold::Both, }
    Misfire { Misfire::Skip, Misfire::FireOnce, Misfire::FireAll, }
    Overlap {
        Overlap::Allow, Overlap::Skip, Overlap::BufferOne, Overlap::BufferLatest,
        Overlap::BufferAll, Overlap::CancelRunning, Overlap::TerminateRunning,
    }
    ScheduleDetails {
        ScheduleDetails {
            starts_at, ends_at, except, max_runs, pause_after_failures, jitter_ms, from_finish,
            calendar,
        } => [
            starts_at, ends_at, except, max_runs, pause_after_failures, jitter_ms, from_finish,
            calendar
        ],
    }
    CalendarRule { CalendarRule { names, on_closed, business_day } => [names, on_closed, business_day], }
    OnClosed { OnClosed::Skip, OnClosed::Next, OnClosed::Previous, }
    ExcludedDate { ExcludedDate { year, month, day } => [year, month, day], }

    // The leader derives the fields of commands, so only the variants are counted.
    Command<'_> {
        Command::Create(_), Command::Open(_), Command::Close(_), Command::Fire(_),
        Command::Backfill(_), Command::Cancel { .. }, Command::Claim { .. },
        Command::TimeOut { .. },
        Command::Trigger { .. }, Command::Rerun { .. }, Command::DeleteArchived { .. },
        Command::Revive { .. }, Command::Update(_), Command::Pause { .. }, Command::Resume { .. },
        Command::SetQueuePause { .. }, Command::SkipAhead, Command::Limit { .. }, Command::Delete { .. },
        Command::RegisterInstance { .. }, Command::RetireInstance { .. },
        Command::HistoryStored { .. }, Command::HistoryDropped { .. }, Command::SetAddresses { .. },
        Command::SetGrant { .. }, Command::Settings(_), Command::Fault { .. }, Command::OnBehalfOf(_),
        Command::RaiseLevel(_), Command::Begin { .. }, Command::Save { .. }, Command::Observe(_),
        Command::Trouble(_), Command::Erase { .. }, Command::Write(_), Command::SendEvent(_),
        Command::SetCalendar(_), Command::Reschedule(_),
    }
}

/// Implements [`Cover`] for types without parts that are worth counting.
macro_rules! cover_leaves {
    ($($($type:ty),* => $is_set:expr;)*) => {$($(
        impl Cover for $type {
            fn cover(&self, _: &mut Coverage) -> bool {
                let is_set: fn(&Self) -> bool = $is_set;
                is_set(self)
            }
        }
    )*)*};
}

cover_leaves! {
    bool, u8, u16, u32, u64, i32, Timestamp, Token, Serial, RunNumber, NodeId, Incarnation, TraceContext,
    StrictDedup,
    Box<str>, std::sync::Arc<str> => |value| *value != Self::default();
    TaskStatus, NodeInfo, RunInput, FormerSecret, [u8; 32] => |_| true;
}

/// A calendar has private fields, so no pattern can list them.
impl Cover for Calendar {
    fn cover(&self, coverage: &mut Coverage) -> bool {
        let fields = [
            ("owner of Calendar", self.owner.cover(coverage)),
            ("covers_until of Calendar", self.covers_until.cover(coverage)),
            ("dates of Calendar", self.dates().to_vec().cover(coverage)),
            ("windows of Calendar", self.windows().to_vec().cover(coverage)),
        ];
        for (name, is_set) in fields {
            coverage.count(name, is_set);
        }
        true
    }
}

/// A payload may be the step table of a workflow.
impl Cover for Bytes {
    fn cover(&self, coverage: &mut Coverage) -> bool {
        steps::read(self).unwrap_or_default().cover(coverage);
        !self.is_empty()
    }
}

impl<T: Cover> Cover for Option<T> {
    fn cover(&self, coverage: &mut Coverage) -> bool {
        self.as_ref().map(|value| value.cover(coverage)).is_some()
    }
}

impl<T: Cover> Cover for Vec<T> {
    fn cover(&self, coverage: &mut Coverage) -> bool {
        for item in self {
            item.cover(coverage);
        }
        !self.is_empty()
    }
}

impl<T: Cover> Cover for Box<T> {
    fn cover(&self, coverage: &mut Coverage) -> bool {
        T::cover(self, coverage)
    }
}

impl<A: Cover, B: Cover> Cover for (A, B) {
    fn cover(&self, coverage: &mut Coverage) -> bool {
        self.0.cover(coverage) | self.1.cover(coverage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unseen_variants_and_default_fields_are_missed() {
        let mut coverage = Coverage::default();
        Request::Task { id: "a".into(), stale: false }.cover(&mut coverage);
        let counts: BTreeMap<_, _> = coverage.counts().collect();
        assert_eq!(counts["id of Request::Task { id, stale }"], 1);
        assert_eq!(counts["stale of Request::Task { id, stale }"], 0);
        assert_eq!(counts["Request::Barrier"], 0);
    }
}
