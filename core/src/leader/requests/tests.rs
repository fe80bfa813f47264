//! Tests of slot reservation, and of updates and pauses while fire times are due.

mod archived;
mod calendars;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::admission::{PendingMutation, Submission};
use crate::api::{ArchivedTask, BackfillRange, ExpectedVersion, Mutation, Rejection, Reply};
use crate::effect::Effect;
use crate::frame::{Hello, LeaderFrame, WorkerFrame};
use crate::id::{IndexKey, InstanceId, RunNumber, SessionId, Ticket};
use crate::leader::tests::{at, leading, profile};
use crate::leader::{EntryId, Leader, Unconfirmed};
use crate::limits;
use crate::machine::Outbox;
use crate::spec::{
    DstFold, DstGap, Misfire, NewTask, Overlap, Profile, Recurrence, RecurrenceRule, Schedule,
    ScheduleDetails,
};
use crate::state::view::{RunView, TaskStatus, TaskView};
use crate::state::{Changes, MissedFires, RerunKind, State};
use crate::time::{Now, Timestamp};

struct MutationFixture {
    state: State,
    leader: Leader,
    index: u64,
    out: Outbox<Effect>,
    /// The runs that the task `r` has had. The state shows only the latest finished one.
    runs: BTreeMap<RunNumber, RunView>,
}

impl MutationFixture {
    fn new() -> Self {
        let mut state = State::new(IndexKey([7; 16]));
        state.raise_to_floor();
        let leader = leading(&state);
        Self { state, leader, index: 0, out: Outbox::new(), runs: BTreeMap::new() }
    }

    /// Connects a worker with one slot for the type `kind`.
    fn worker(&mut self, number: u64, kind: &str) {
        let (session, instance) = (SessionId(number), InstanceId(number));
        let hello = Hello {
            name: "w".into(),
            instance,
            slots: 1,
            kinds: [kind.into()].into(),
            queues: Vec::new(),
            labels: Vec::new(),
            tokens: Vec::new(),
            draining: false,
            lease: limits::LEASE_TTL,
            durable: false,
            app: "".into(),
            urls: None,
        };
        let frame = WorkerFrame::Hello(hello);
        self.leader.workers.on_frame(at(0), session, frame, &self.state, &mut self.out);
        self.leader.on_confirmed(at(0), Unconfirmed::Hello(session), &self.state, &mut self.out);
        self.turn(at(0));
    }

    fn submit(&mut self, task: NewTask) {
        self.leader.submit(
            Ticket(1),
            Submission { tasks: [task].into(), retry: false },
            Default::default(),
            &self.state,
            &mut self.out,
        );
    }

    fn mutate(&mut self, mutation: Mutation) {
        let asked = PendingMutation { ticket: Ticket(2), mutation, confirmed: true, by: None };
        self.leader.mutate(asked, &self.state, &mut self.out);
    }

    fn plan(&mut self, now: Now) -> Vec<Bytes> {
        self.leader.plan(now, &self.state, &mut Vec::new(), &mut self.out);
        let mut planned = Vec::new();
        while let Some(data) = self.leader.next_proposal() {
            planned.push(data);
            self.leader.on_proposed(2, self.index + planned.len() as u64);
        }
        planned
    }

    fn apply(&mut self, now: Now, entries: Vec<Bytes>) {
        for entry in entries {
            self.index += 1;
            let mut changes = Changes::default();
            self.state.apply(self.index, &entry, &mut changes).expect("the level is supported");
            let runs = self.state.find("r").into_iter().flat_map(|task| self.state.run_views(task));
            self.runs.extend(runs.map(|run| (run.run, run)));
            let place = EntryId { term: 2, index: self.index };
            self.leader.on_applied(now, place, &self.state, &changes, &mut self.out);
        }
        self.leader.end_turn(now, &self.state, &mut self.out);
    }

    /// Plans and applies until there is nothing left to do.
    fn turn(&mut self, now: Now) {
        for _ in 0..10 {
            let planned = self.plan(now);
            if planned.is_empty() {
                return;
            }
            self.apply(now, planned);
        }
        panic!("the leader spins");
    }

    fn replies(&mut self) -> Vec<Reply> {
        let answered = |effect| match effect {
            Effect::Reply { ticket: Ticket(2), reply } => Some(reply),
            _ => None,
        };
        self.out.drain().filter_map(answered).collect()
    }

    /// The ids of the tasks that were sent to workers.
    fn sent(&mut self) -> Vec<Box<str>> {
        let opens = |effect| match effect {
            Effect::ToWorker { frame: LeaderFrame::Open(opens), .. } => Some(opens),
            _ => None,
        };
        self.out.drain().filter_map(opens).flatten().map(|open| open.task_id).collect()
    }

    fn view(&self, id: &str) -> TaskView {
        let task = self.state.find(id).expect("it is in memory");
        *self.leader.task_view(task, &self.state).expect("it is in memory")
    }
}

fn second(second: u64) -> Timestamp {
    at(second).wall
}

fn task(id: &str, kind: &str, priority: u8, schedule: Schedule) -> NewTask {
    let (name, payload) = (Box::default(), Bytes::new());
    let profile = Profile { kind: kind.into(), ..profile() };
    NewTask {
        id: id.into(),
        name,
        payload,
        priority,
        schedule,
        profile,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        trace: crate::spec::TraceContext::default(),
    }
}

fn recurring(rule: RecurrenceRule) -> NewTask {
    let (misfire, overlap) = (Misfire::FireOnce, Overlap::Allow);
    let recurrence = Recurrence {
        rule,
        misfire,
        catch_up_ms: 86_400_000,
        overlap,
        details: ScheduleDetails::default(),
    };
    task("r", "exec", 5, Schedule::Recurring(Box::new(recurrence)))
}

fn every(seconds: u64) -> NewTask {
    recurring(RecurrenceRule::Every { period_ms: seconds * 1_000, start: None })
}

fn yearly(zone: &str) -> NewTask {
    let (gap, fold) = (DstGap::Auto, DstFold::Auto);
    recurring(RecurrenceRule::Cron { expr: "0 0 1 1 *".into(), zone: zone.into(), gap, fold })
}

fn update(task: NewTask) -> Mutation {
    Mutation::Update { task: Box::new(task), expected: ExpectedVersion::default() }
}

fn pause(queue: &str, pause: Option<&str>) -> Mutation {
    Mutation::SetQueuePause { queue: queue.into(), pause: pause.map(Into::into) }
}

/// One slot is free, an urgent run is due, and a submit arrives before an entry has woken that run.
#[test]
fn a_new_task_never_takes_the_slot_of_a_run_that_wakes_with_it() {
    let mut rig = MutationFixture::new();
    rig.worker(1, "exec");
    rig.submit(task("urgent", "exec", 9, Schedule::At(second(2))));
    rig.turn(at(1));
    rig.submit(task("later", "exec", 0, Schedule::Now));
    rig.turn(at(2));
    assert_eq!(rig.sent(), ["urgent".into()]);
    assert_eq!(rig.view("later").status, TaskStatus::Ready);
}

#[test]
fn a_new_task_starts_within_one_commit_beside_timers_that_want_other_workers() {
    let mut rig = MutationFixture::new();
    rig.worker(1, "exec");
    rig.worker(2, "mail");
    rig.submit(task("urgent", "exec", 9, Schedule::At(second(2))));
    rig.turn(at(1));
    rig.submit(task("letter", "mail", 0, Schedule::Now));
    let planned = rig.plan(at(2));
    rig.apply(at(2), planned);
    assert_eq!(rig.sent(), ["letter".into()]);
}

#[test]
fn new_task_of_a_paused_queue_reserves_no_slot() {
    let mut rig = MutationFixture::new();
    rig.worker(1, "exec");
    rig.mutate(pause("default", Some("")));
    rig.turn(at(1));
    rig.submit(task("held", "exec", 9, Schedule::Now));
    let mut other = task("free", "exec", 0, Schedule::Now);
    other.profile.queue = "mail".into();
    let planned = rig.plan(at(2));
    rig.apply(at(2), planned);
    rig.submit(other);
    rig.turn(at(2));
    assert_eq!(rig.sent(), ["free".into()]);
}

#[test]
fn schedule_update_waits_for_a_due_fire_time() {
    let mut rig = MutationFixture::new();
    rig.submit(every(60));
    rig.turn(at(0));
    rig.mutate(update(every(7)));
    let planned = rig.plan(at(60));
    rig.apply(at(60), planned);
    assert_eq!(rig.replies(), [], "it fires first");
    let view = rig.view("r");
    assert_eq!((view.status, view.revision, view.runs_count), (TaskStatus::Ready, 1, 1));
    rig.turn(at(61));
    let [Reply::Task(view)] = &rig.replies()[..] else { panic!("it is answered once") };
    assert_eq!((view.revision, view.next_run_at), (2, Some(second(68))));
}

#[test]
fn waiting_update_is_rejected_at_step_down() {
    let mut rig = MutationFixture::new();
    rig.submit(every(60));
    rig.turn(at(0));
    rig.mutate(update(every(7)));
    rig.plan(at(60));
    let mut out = Outbox::new();
    rig.leader.step_down(&Rejection::NoLeader, &LeaderFrame::NotLeader { leader: None }, &mut out);
    let answered = out.drain().any(|effect| {
        let reply = Reply::Rejected(Rejection::NoLeader);
        effect == Effect::Reply { ticket: Ticket(2), reply }
    });
    assert!(answered, "the update must be rejected as not done");
}

#[test]
fn update_in_a_paused_cluster_skips_due_fire_times() {
    let mut rig = MutationFixture::new();
    rig.submit(every(60));
    rig.mutate(pause("", Some("a release")));
    rig.turn(at(0));
    rig.replies();
    assert_eq!(rig.plan(at(150)).len(), 0);
    let woken = rig.leader.next_deadline(at(150), &rig.state).map(|deadline| deadline.why);
    assert!(woken.is_none_or(|why| !why.contains("fire")), "{woken:?}");
    rig.mutate(update(every(7)));
    rig.turn(at(150));
    let [Reply::Task(view)] = &rig.replies()[..] else { panic!("it does not wait") };
    let last = view.last_run.as_ref().expect("the due fire time has a run");
    assert_eq!(&*last.reason, "edited; 1 further fire time was missed");
    rig.mutate(pause("", None));
    rig.turn(at(156));
    assert_eq!(rig.view("r").runs_count, 1);
    rig.turn(at(157));
    assert_eq!(rig.view("r").runs_count, 2);
}

#[test]
fn resume_skips_missed_fire_times_or_applies_the_misfire_policy() {
    for (missed, runs, status) in
        [(MissedFires::Skip, 1, TaskStatus::Waiting), (MissedFires::Run, 2, TaskStatus::Ready)]
    {
        let mut rig = MutationFixture::new();
        rig.submit(every(60));
        rig.turn(at(0));
        rig.mutate(Mutation::Pause { id: "r".into(), note: "".into() });
        rig.turn(at(1));
        rig.turn(at(200));
        assert_eq!(rig.view("r").runs_count, 0);
        rig.mutate(Mutation::Resume { id: "r".into(), missed, past: None });
        rig.turn(at(200));
        let view = rig.view("r");
        let next = Some(second(240));
        assert_eq!((view.runs_count, view.status, view.next_run_at), (runs, status, next));
    }
}

#[test]
fn blocked_schedule_fires_after_an_update_to_a_known_rule() {
    let mut rig = MutationFixture::new();
    rig.submit(every(60));
    rig.turn(at(0));
    rig.mutate(update(yearly("Mars/Phobos")));
    rig.turn(at(1));
    let [Reply::Rejected(Rejection::Invalid { field, .. })] = &rig.replies()[..] else {
        panic!("an unknown time zone must be refused")
    };
    assert_eq!(&**field, "timezone");
    // This schedule was accepted by a leader that knew its time zone.
    let mut rig = MutationFixture {
        state: crate::leader::tests::two_schedules(),
        index: 1,
        ..MutationFixture::new()
    };
    rig.turn(at(20));
    assert_eq!(rig.leader.blocked_schedules(), 1);
    let mut known = every(7);
    known.id = "far".into();
    rig.mutate(update(known));
    rig.turn(at(21));
    assert_eq!(rig.leader.blocked_schedules(), 0);
    rig.turn(at(28));
    assert_eq!(rig.view("far").status, TaskStatus::Ready);
}

#[test]
fn changing_the_end_time_keeps_the_phase_of_an_interval() {
    for from_finish in [false, true] {
        let task = |ends_at| {
            let mut task = every(60);
            if let Schedule::Recurring(recurrence) = &mut task.schedule {
                recurrence.details =
                    ScheduleDetails { ends_at, from_finish, ..ScheduleDetails::default() };
            }
            task
        };
        let mut rig = MutationFixture::new();
        rig.submit(task(None));
        rig.turn(at(0));
        rig.mutate(update(task(Some(second(600)))));
        rig.turn(at(50));
        let view = rig.view("r");
        assert_eq!((view.revision, view.next_run_at), (2, Some(second(60))));
    }
}

#[test]
fn backfill_of_a_schedule_from_history_keeps_the_phase_of_its_interval() {
    let mut original = MutationFixture::new();
    original.submit(every(60));
    original.turn(at(0));
    let (status, finished_at) = (TaskStatus::Succeeded, Some(second(200)));
    let view = TaskView { serial: 0, status, finished_at, next_run_at: None, ..original.view("r") };

    let mut rig = MutationFixture::new();
    rig.mutate(Mutation::Trigger {
        id: "r".into(),
        kind: RerunKind::Trigger,
        ignore_overlap: false,
        payload: None,
        upstreams: Vec::new(),
        request: None,
        retry: false,
        past: Some(Box::new(ArchivedTask { view, as_of: 0, before_gap: false })),
        stored_run: None,
    });
    rig.turn(at(207));
    let range = BackfillRange { from: second(1), to: second(200), parallel: 1, dry_run: false };
    let target = rig.state.find("r").expect("the trigger has loaded it");
    let cursor = rig.leader.backfill_cursor(range, target, second(207), &rig.state);
    assert_eq!(cursor.map(|cursor| cursor.next), Ok(second(60)));
}

#[test]
fn pause_is_not_answered_with_a_later_task_that_has_the_same_id() {
    let mut rig = MutationFixture::new();
    rig.submit(task("a", "mail", 5, Schedule::Now));
    rig.turn(at(0));
    rig.mutate(Mutation::Pause { id: "a".into(), note: "".into() });
    rig.mutate(Mutation::Delete { id: "a".into(), cancel: false, past: None });
    rig.submit(task("a", "exec", 5, Schedule::Now));
    rig.turn(at(1));
    assert_eq!((&*rig.view("a").profile.kind, rig.view("a").paused), ("exec", None));
    assert_eq!(rig.replies()[0], Reply::Rejected(Rejection::NotFound { id: "a".into() }));
}

#[test]
fn submit_stores_its_trace_context() {
    let mut rig = MutationFixture::new();
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let trace = crate::spec::TraceContext::parse(parent, "").expect("valid");
    rig.submit(NewTask { trace: trace.clone(), ..task("a", "mail", 5, Schedule::Now) });
    rig.turn(at(1));
    assert_eq!(rig.view("a").trace, trace);
}
