//! Loads a model into the simulated cluster, with the requests that an operator would send.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dtask_core::api::{ExpectedVersion, Mutation, Rejection};
use dtask_core::frame::Hello;
use dtask_core::id::{InstanceId, Token};
use dtask_core::leader::firing::{self, ScheduleEvaluator};
use dtask_core::limits;
use dtask_core::member::{self, FeatureLevels};
use dtask_core::spec::calendars::FOREVER;
use dtask_core::spec::{RecurrenceRule, Schedule};
use dtask_core::state::{
    Command, LimitsPatch, MissedFires, RaiseLevel, Reschedule, SetCalendar, State,
};

use super::engine::{Engine, NODE};
use super::{ForecastError, Model, ModelQueue, ModelTask, ModelWorker};

pub(super) fn load(engine: &mut Engine<'_>, model: &Model) -> Result<(), ForecastError> {
    let mut ids = BTreeSet::new();
    if let Some(id) = model.tasks.iter().map(|it| &it.task.id).find(|id| !ids.insert(*id)) {
        let why = Rejection::IdConflict { id: id.clone() };
        return Err(ForecastError::Refused { subject: id.clone(), why });
    }
    // A backup keeps its feature level, unless that is below the floor.
    engine.state.raise_to_floor();
    let is_idle = engine.state.applied_index() == 0;
    if is_idle {
        let levels = FeatureLevels::SUPPORTED;
        engine.commit(&[Command::SetAddresses {
            node: NODE,
            grpc: "forecast",
            http: "",
            levels,
        }])?;
        for to in engine.state.level() + 1..=levels.max {
            let raise = RaiseLevel { to, release: member::release(to), members: vec![NODE] };
            engine.commit(&[Command::RaiseLevel(raise)])?;
        }
    }
    for (name, stored) in &model.calendars {
        let mut calendar = stored.calendar.clone();
        if stored.end_is_ignored {
            calendar.covers_until = Some(FOREVER);
        }
        let change = SetCalendar { name: name.clone(), calendar: Some(calendar), revision: None };
        engine.mutate(name, Mutation::SetCalendar(Box::new(change)))?;
    }
    for queue in &model.queues {
        configure(engine, queue)?;
    }
    for id in &model.removed {
        if engine.state.find(id).is_some() {
            engine.mutate(id, Mutation::Delete { id: id.clone(), cancel: true, past: None })?;
        }
    }
    for hello in hellos(&model.workers, &engine.state) {
        engine.connect(hello)?;
    }
    // A cron schedule first fires after its creation, so it is created just before the window.
    let (cron, others): (Vec<_>, Vec<_>) = model.tasks.iter().partition(|it| {
        let Schedule::Recurring(recurrence) = &it.task.schedule else { return false };
        matches!(recurrence.rule, RecurrenceRule::Cron { .. })
    });
    cron.into_iter().try_for_each(|task| upsert(engine, task))?;
    if is_idle {
        add_earlier_moves(engine)?;
    }
    engine.now.wall = engine.window.from;
    others.into_iter().try_for_each(|task| upsert(engine, task))?;
    check_calendars(&engine.state)
}

/// A model's schedules existed before the window, so unlike new ones they have the fire times that
/// move into it from earlier days.
fn add_earlier_moves(engine: &mut Engine<'_>) -> Result<(), ForecastError> {
    let (state, mut firing) = (&engine.state, ScheduleEvaluator::default());
    let moves = state.calendar_users(0).filter(|user| user.rule.moves()).filter_map(|user| {
        let (target, stored) = (user.task, state.stored_fire(user.task)?);
        let fires = firing.calendar_fires(stored.recurrence, state)?.after(engine.now.wall);
        let (to, position) = (fires.peek()?, fires.position().clone());
        let revision = state.revision_of(target);
        Some(Command::Reschedule(Reschedule {
            target,
            revision,
            from: stored.next,
            to,
            position,
            hold: None,
        }))
    });
    let moves: Vec<_> = moves.collect();
    moves.into_iter().try_for_each(|command| engine.commit(&[command]))
}

/// A schedule of a restored cluster can lack a calendar, and would silently have no runs.
fn check_calendars(state: &State) -> Result<(), ForecastError> {
    let mut users = state.calendar_users(0);
    let user = users.find(|user| user.rule.missing(state.calendars()).is_some());
    let Some((id, recurrence)) = user.and_then(|it| Some((it.id, state.recurrence(it.task)?)))
    else {
        return Ok(());
    };
    let detail = firing::unknown(recurrence, state).into();
    let why = Rejection::Invalid { field: "calendars".into(), detail };
    Err(ForecastError::Refused { subject: id.into(), why })
}

/// A schedule that is held would silently lack the runs that it has once its calendar is extended.
pub(super) fn check_holds(state: &State) -> Result<(), ForecastError> {
    let held = state.calendar_users(0).find_map(|it| Some((it.id, state.fire_hold(it.task)?)));
    held.map_or(Ok(()), |(id, reason)| {
        let why = Rejection::Invalid { field: "calendars".into(), detail: reason.into() };
        Err(ForecastError::Refused { subject: id.into(), why })
    })
}

fn configure(engine: &mut Engine<'_>, queue: &ModelQueue) -> Result<(), ForecastError> {
    let name = &queue.name;
    if queue.limits != LimitsPatch::default() {
        engine.mutate(name, Mutation::SetQueueLimits { queue: name.clone(), new: queue.limits })?;
    }
    if queue.paused != engine.state.pause_of(name).is_some() {
        let pause = queue.paused.then(Box::default);
        engine.mutate(name, Mutation::SetQueuePause { queue: name.clone(), pause })?;
    }
    Ok(())
}

fn upsert(engine: &mut Engine<'_>, wanted: &ModelTask) -> Result<(), ForecastError> {
    let (mut task, id) = (wanted.task.clone(), &wanted.task.id);
    let stored = engine.state.find(id).and_then(|task| engine.state.task_brief(task));
    let stored_rule = stored.as_ref().and_then(|it| it.recurrence.as_ref()).map(|it| &it.rule);
    // The real cluster may have stored a `?` that a new schedule must not have. It means `*`.
    if let Schedule::Recurring(recurrence) = &mut task.schedule
        && stored_rule != Some(&recurrence.rule)
        && let RecurrenceRule::Cron { expr, .. } = &mut recurrence.rule
    {
        *expr = expr.replace('?', "*").into();
    }
    let Some(stored) = stored.filter(|stored| !stored.status.is_terminal()) else {
        // A task that is paused from the start never has a run.
        return if wanted.paused { Ok(()) } else { engine.submit(id, task) };
    };
    let (task, expected) = (Box::new(task), ExpectedVersion::default());
    engine.mutate(id, Mutation::Update { task, expected })?;
    let mutation = match (stored.paused.is_some(), wanted.paused) {
        (false, true) => Mutation::Pause { id: id.clone(), note: Box::default() },
        (true, false) => Mutation::Resume { id: id.clone(), missed: MissedFires::Skip, past: None },
        (false, false) | (true, true) => return Ok(()),
    };
    engine.mutate(id, mutation)
}

/// The handshakes of all workers. A worker continues the instance of its name in the backup. Any
/// other instance finishes its attempts, but gets no new ones.
fn hellos(workers: &[ModelWorker], state: &State) -> Vec<Hello> {
    let mut held: BTreeMap<InstanceId, Vec<Token>> = BTreeMap::new();
    for attempt in state.open_attempts() {
        held.entry(attempt.instance).or_default().push(attempt.token);
    }
    let mut hello = |worker: ModelWorker, instance, draining| {
        let ModelWorker { name, slots, kinds, queues, labels } = worker;
        let (tokens, lease) = (held.remove(&instance).unwrap_or_default(), limits::LEASE_TTL);
        Hello {
            name,
            instance,
            slots,
            kinds,
            queues,
            labels,
            tokens,
            draining,
            lease,
            durable: true,
            app: "".into(),
            urls: None,
        }
    };
    let mut known: Vec<_> = state.instances().filter(|it| it.0 != InstanceId::SCHEDULER).collect();
    known.sort_by_key(|(_, _, open)| Reverse(*open));
    let mut unused = (1..).map(InstanceId).filter(|id| state.instance(*id).is_none());
    let mut hellos = Vec::new();
    for worker in workers {
        let same = known.iter().position(|(_, name, _)| **name == *worker.name);
        let instance = same.map(|index| known.remove(index).0).or_else(|| unused.next());
        hellos.extend(instance.map(|instance| hello(worker.clone(), instance, false)));
    }
    for (instance, name, _) in known {
        hellos.push(hello(ModelWorker { name: name.into(), ..Default::default() }, instance, true));
    }
    hellos
}
