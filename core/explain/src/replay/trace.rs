//! Describes an applied entry for a bug report, without the data of users.
//!
//! An event can hold only numbers, times, constants and the names of tasks, queues, calendars and
//! workers. Payloads, results, errors, logs, notes, holidays, addresses, request ids, access tokens
//! and the subjects of sessions have no place in [`TraceValue`]; at most their size is shown.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dtask_core::id::{InstanceId, RecordRef};
use dtask_core::spec::calendars::Move;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Applied, Command, Patch, Refusal, Start, State, WaitEvent};
use dtask_core::time::Timestamp;

use super::Step;
use super::calendar::skip_reason;

/// A command of an entry, or something that applying the entry caused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    pub name: &'static str,
    /// The id of the task that the event concerns, if the state has it.
    pub task: Option<Box<str>>,
    pub fields: Vec<(&'static str, TraceValue)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceValue {
    Number(i128),
    Time(Timestamp),
    Constant(&'static str),
    /// The name of a queue, a calendar or a worker.
    Name(Box<str>),
    Refusal(Refusal),
}

impl core::fmt::Display for TraceValue {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Time(at) => write!(f, "{at}"),
            Self::Constant(text) => f.write_str(text),
            Self::Name(name) => f.write_str(name),
            Self::Refusal(refusal) => write!(f, "{refusal:?}"),
        }
    }
}

impl Step<'_> {
    /// The entry's commands, followed by the tasks that it created, the attempts that it started
    /// and the runs that it finished. Every entry has at least one event.
    pub fn trace(&self) -> Vec<TraceEvent> {
        let Self { entry, changes, state } = *self;
        let parsed = EntryRef::parse(&entry.data).ok().filter(|_| !entry.conf_change);
        let commands = parsed.iter().flat_map(EntryRef::commands).zip(&changes.answers);
        let mut events: Vec<_> = commands
            .map(|(command, answer)| match command {
                Ok(command) => describe(&command, state).answer(*answer, state),
                Err(_) => TraceEvent::new("unknown_command"),
            })
            .collect();
        if events.is_empty() {
            events.push(TraceEvent::new(if entry.conf_change { "membership" } else { "empty" }));
        }
        events.extend(changes.spawned.iter().map(|it| TraceEvent::new("spawned").of(*it, state)));
        events.extend(changes.opened.iter().map(|(token, run, worker)| {
            let event = TraceEvent::new("started").of_run(*run, state);
            event.number("token", token.0).worker(*worker, state)
        }));
        events.extend(changes.finished.iter().map(|it| {
            let event = TraceEvent::new("finished").of_run(it.target, state);
            event.constant("status", it.status.name())
        }));
        events
    }
}

/// Lists the fields of a command that are safe to share. `state` is the state after its entry.
fn describe(command: &Command<'_>, state: &State) -> TraceEvent {
    let event = TraceEvent::new;
    match command {
        Command::Create(it) => {
            event("create").of_id(it.id).size("payload_bytes", it.payload).start(&it.start)
        }
        Command::Update(it) => {
            let event = event("update").of(it.target, state).number("revision", it.revision);
            event.size("payload_bytes", it.payload).start(&it.start)
        }
        Command::Open(it) => event("open").of_run(it.target, state).number("attempt", it.attempt),
        Command::Close(it) => event("close")
            .number("token", it.token.0)
            .constant("outcome", it.outcome.name())
            .with("exit_code", it.exit_code.map(|code| TraceValue::Number(code.into())))
            .size("result_bytes", it.output),
        Command::Fire(it) => event(if it.is_backfill { "backfill_fire" } else { "fire" })
            .of(it.target, state)
            .time("fire_time", Some(it.fire_time))
            .time("next", it.next)
            .with("skip", it.skip.map(|reason| TraceValue::Constant(skip_reason(reason))))
            .with("also_missed", it.skip.map(|_| TraceValue::Number(it.also_missed.into())))
            .moved(it.calendar.as_ref().and_then(|step| Move::from_detail(&step.moved))),
        Command::SetCalendar(it) => match &it.calendar {
            Some(new) => event("set_calendar")
                .calendar(&it.name)
                .number("dates", new.dates().len() as u64)
                .number("windows", new.windows().len() as u64),
            None => event("delete_calendar").calendar(&it.name),
        },
        Command::Reschedule(it) => event(if it.hold.is_some() { "hold" } else { "reschedule" })
            .of(it.target, state)
            .time("fire_time", Some(it.from))
            .time("next", Some(it.to)),
        Command::Backfill(it) => event("backfill")
            .of(it.target, state)
            .time("from", it.cursor.map(|cursor| cursor.next))
            .time("to", it.cursor.map(|cursor| cursor.end)),
        Command::Cancel { target, .. } => event("cancel").of(*target, state),
        Command::TimeOut { token, target } => {
            event("time_out").of_run(*target, state).number("token", token.0)
        }
        Command::Trigger { target, .. } => event("trigger").of(*target, state),
        Command::Rerun { archived, .. } => event("trigger").of_id(archived.id),
        Command::Delete { target, .. } => event("delete").of(*target, state),
        Command::DeleteArchived { archived, .. } => event("delete").of_id(archived.id),
        Command::Revive { archived, next } => {
            event("revive").of_id(archived.id).time("next", Some(*next))
        }
        Command::Pause { target, .. } => event("pause").of(*target, state),
        Command::Resume { target, resume_point } => event("resume")
            .of(*target, state)
            .time("next", resume_point.as_ref().and_then(|it| it.next)),
        Command::SetQueuePause { queue: "", pause: Some(_) } => event("pause_cluster"),
        Command::SetQueuePause { queue: "", pause: None } => event("resume_cluster"),
        Command::SetQueuePause { queue, pause: Some(_) } => event("pause_queue").queue(queue),
        Command::SetQueuePause { queue, pause: None } => event("resume_queue").queue(queue),
        Command::SkipAhead => event("resume_cluster").constant("missed", "skip"),
        Command::Limit { queue, new } => event("limit_queue")
            .queue(queue)
            .limit("concurrency", new.concurrency, i128::from)
            .limit("per_key", new.per_key, i128::from)
            .limit("rate_starts", new.rate, |rate| rate.starts.into())
            .limit("rate_period_ms", new.rate, |rate| rate.period_ms.into())
            .limit("key_rate_starts", new.key_rate, |rate| rate.starts.into())
            .limit("key_rate_period_ms", new.key_rate, |rate| rate.period_ms.into())
            .limit("burst", new.burst, i128::from)
            .limit("ordered", new.ordered.map_or(Patch::Keep, Patch::Set), i128::from),
        Command::RegisterInstance { instance, .. } => {
            event("register_worker").worker(*instance, state).number("instance", instance.0)
        }
        Command::RetireInstance { instance } => {
            event("retire_worker").number("instance", instance.0)
        }
        Command::HistoryStored { through, .. } => {
            event("history_stored").number("through", *through)
        }
        Command::HistoryDropped { through } => event("history_dropped").number("through", *through),
        Command::SetAddresses { node, levels, .. } => {
            event("announce_node").number("node", node.0).number("max_level", levels.max)
        }
        Command::SetGrant { grant: Some(it), .. } if it.session.is_some() => event("login"),
        Command::SetGrant { grant: Some(it), .. } if !it.former.is_empty() => {
            event("rotate_access_token")
        }
        Command::SetGrant { grant: Some(_), .. } => event("create_access_token"),
        Command::SetGrant { grant: None, .. } => event("revoke_access_token"),
        Command::Fault { active: true, .. } => event("fault_started"),
        Command::Fault { active: false, .. } => event("fault_ended"),
        Command::Trouble(it) => event(if it.active { "trouble_began" } else { "trouble_ended" }),
        Command::Erase { id, .. } => event("erase").of_id(id),
        Command::RaiseLevel(it) => event("raise_level").number("level", it.to),
        Command::Begin { target, .. } => event("begin_workflow").of_run(*target, state),
        Command::Save { token, data } => {
            let run = state.open_attempt(*token).map(|attempt| attempt.target);
            let event = event("checkpoint").number("token", token.0).size("bytes", data);
            run.into_iter().fold(event, |event, run| event.of_run(run, state))
        }
        Command::Write(write) => {
            let run = state.open_attempt(write.token).map(|attempt| attempt.target);
            let event = event("journal_write").number("token", write.token.0);
            run.into_iter().fold(event, |event, run| event.of_run(run, state))
        }
        Command::SendEvent(it) => {
            event("send_event").size("bytes", it.value).of_run(it.target, state)
        }
        Command::Claim { .. } => event("claim_request"),
        Command::Settings(_) => event("settings"),
        Command::OnBehalfOf(_) => event("caller"),
        Command::Observe(it) => match it.event {
            WaitEvent::Line { .. } | WaitEvent::Overdue { .. } => event("wait_reason"),
            WaitEvent::Leader { node, overdue_since, .. } => {
                event("leader").number("node", node.0).time("overdue_since", overdue_since)
            }
        },
    }
}

impl TraceEvent {
    const fn new(name: &'static str) -> Self {
        Self { name, task: None, fields: Vec::new() }
    }

    fn with(mut self, name: &'static str, value: Option<TraceValue>) -> Self {
        self.fields.extend(value.map(|value| (name, value)));
        self
    }

    fn number(self, name: &'static str, number: impl Into<i128>) -> Self {
        self.with(name, Some(TraceValue::Number(number.into())))
    }

    fn size(self, name: &'static str, bytes: &[u8]) -> Self {
        self.number(name, bytes.len() as u64)
    }

    fn time(self, name: &'static str, at: Option<Timestamp>) -> Self {
        self.with(name, at.map(TraceValue::Time))
    }

    fn constant(self, name: &'static str, text: &'static str) -> Self {
        self.with(name, Some(TraceValue::Constant(text)))
    }

    fn limit<T>(self, name: &'static str, patch: Patch<T>, number: impl Fn(T) -> i128) -> Self {
        match patch {
            Patch::Keep => self,
            Patch::Clear => self.constant(name, "none"),
            Patch::Set(value) => self.number(name, number(value)),
        }
    }

    fn queue(self, queue: &str) -> Self {
        self.with("queue", Some(TraceValue::Name(queue.into())))
    }

    fn calendar(self, name: &str) -> Self {
        self.with("calendar", Some(TraceValue::Name(name.into())))
    }

    fn moved(self, moved: Option<(Timestamp, Move)>) -> Self {
        let Some((_, moved)) = moved else { return self };
        self.time("moved_from", Some(moved.first)).number("moved", moved.count)
    }

    fn worker(self, instance: InstanceId, state: &State) -> Self {
        self.with("worker", state.instance(instance).map(|name| TraceValue::Name(name.into())))
    }

    fn start(self, start: &Start) -> Self {
        match start {
            Start::Ready => self,
            Start::At(at) => self.time("start_at", Some(*at)),
            Start::Recurring { next, .. } => self.time("next", *next),
        }
    }

    fn of_id(self, id: &str) -> Self {
        Self { task: Some(id.into()), ..self }
    }

    /// Names the task that `record` belongs to.
    fn of(self, record: RecordRef, state: &State) -> Self {
        let task = state.task_of(record).and_then(|task| state.task_summary(task));
        Self { task: task.map(|task| task.id.into()), ..self }
    }

    fn of_run(self, run: RecordRef, state: &State) -> Self {
        match state.run_of(run) {
            Some((id, view)) => Self { task: Some(id), ..self }.number("run", view.run.0),
            None => self.of(run, state),
        }
    }

    /// Adds the result of the command.
    fn answer(self, answer: Applied, state: &State) -> Self {
        match answer {
            Applied::Created { task, .. } => {
                state.class_of(task).into_iter().fold(self, |event, (queue, _)| event.queue(queue))
            }
            Applied::Repeated { .. } => self.constant("result", "repeated"),
            Applied::Duplicate { .. } => self.constant("result", "duplicate"),
            Applied::Closed { target, retried: true, .. } => {
                self.of_run(target, state).constant("result", "retry")
            }
            Applied::Closed { target: run, .. } | Applied::Fired { run: Some(run), .. } => {
                self.of_run(run, state)
            }
            Applied::Fired { run: None, .. } => self.constant("result", "skipped"),
            Applied::Stopping { .. } => self.constant("result", "stopping"),
            Applied::Opened { .. } | Applied::EventSent { .. } | Applied::Done => self,
            Applied::Refused(refusal) => self.with("refused", Some(TraceValue::Refusal(refusal))),
        }
    }
}
