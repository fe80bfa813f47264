//! Generates task conditions and workflow step tables from fuzzer bytes, including ones that the
//! API would refuse.

use arbitrary::{Arbitrary as _, Result, Unstructured};
use bytes::Bytes;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{
    Conditions, Hooks, NotifyEvent, OnFailure, Profile, UpstreamOutcome, UpstreamResult,
    WorkerRequirements,
};
use dtask_core::state::{Command, State};

use crate::commands::{self, record, word};

/// A task profile that may have steps, dependencies, a broadcast or notifications.
pub(crate) fn profile(u: &mut Unstructured<'_>) -> Result<Profile> {
    let mut profile = step_profile(u)?;
    let mut more = profile.conditions().clone();
    match u.int_in_range(0..=5)? {
        0..=2 => profile.kind = steps::KIND.into(),
        3 => more.needs.broadcast = true,
        _ => {}
    }
    if u.ratio(1, 3)? {
        (more.after, more.on_failure) = (vec![word(u)?.into()], *u.choose(&OnFailure::ALL)?);
    }
    if u.ratio(1, 3)? {
        more.notify = NotifyEvent::ALL.map(|event| (event, "http://ops".into())).into();
        more.late_after_ms = span(u)?;
    }
    Ok(Profile { conditions: more.boxed(), ..profile })
}

fn step_profile(u: &mut Unstructured<'_>) -> Result<Profile> {
    let mut name = |odds: u8| -> Result<Option<Box<str>>> {
        Ok(if u.ratio(1, odds)? { Some(word(u)?.into()) } else { None })
    };
    let conditions = Conditions {
        unique: name(4)?,
        hooks: Hooks { on_finish: name(4)?, on_failure: name(4)?, queue: name(8)? },
        unique_for_ms: span(u)?,
        hook_retries: retries(u)?,
        lost_retries: retries(u)?,
        queue_timeout_ms: span(u)?,
        deadline_ms: span(u)?,
        at_most_once: u.ratio(1, 4)?,
        needs: WorkerRequirements {
            extra_slots: *u.choose(&[0, 0, 1, u32::MAX])?,
            ..WorkerRequirements::default()
        },
        ..Conditions::default()
    };
    let key = *u.choose(&["", "", "k"])?;
    Ok(Profile { key: key.into(), conditions: conditions.boxed(), ..commands::profile(u)? })
}

fn span(u: &mut Unstructured<'_>) -> Result<Option<u64>> {
    u.choose(&[None, None, None, Some(0), Some(20_000), Some(200_000), Some(u64::MAX)]).copied()
}

fn retries(u: &mut Unstructured<'_>) -> Result<Option<u32>> {
    u.choose(&[None, None, None, Some(0), Some(1), Some(u32::MAX)]).copied()
}

fn end(u: &mut Unstructured<'_>) -> Result<UpstreamResult> {
    u.choose(&[UpstreamOutcome::Succeeded, UpstreamOutcome::Failed, UpstreamOutcome::NotNeeded])
        .map(|fate| UpstreamResult::bare(*fate))
}

/// A step table, which is the payload of a workflow.
pub(crate) fn table(u: &mut Unstructured<'_>) -> Result<Bytes> {
    let mut all: Vec<WorkflowStep> = Vec::new();
    for name in ["a", "b", "c", "d"].into_iter().take(u.int_in_range(1..=4)?) {
        let which = u8::arbitrary(u)?;
        let before = all.iter().enumerate().filter(|(place, _)| which >> place & 1 == 1);
        let after: Vec<_> = before.map(|(_, step)| step.name.clone()).collect();
        let rule = if after.is_empty() { OnFailure::Skip } else { *u.choose(&OnFailure::ALL)? };
        let reused_result = if u.ratio(1, 8)? { Some(end(u)?) } else { None };
        let work = StepTask {
            priority: 5,
            profile: step_profile(u)?,
            payload: Bytes::new(),
            reused_result,
        };
        all.push(WorkflowStep { name: name.into(), after, on_failure: rule, work });
    }
    Ok(steps::table(&all).expect("each comes after earlier ones"))
}

/// A workflow command, or a plain command extended with conditions and steps.
pub(crate) fn command<'a>(
    u: &mut Unstructured<'_>,
    state: &State,
    table: &'a [u8],
) -> Result<Command<'a>> {
    if u.ratio(1, 6)? {
        let workers = if u.ratio(1, 4)? { vec![word(u)?, word(u)?] } else { Vec::new() };
        return Ok(Command::Begin { target: record(u, state)?, workers });
    }
    let mut command = commands::command(u, state, table)?;
    match &mut command {
        _ if u.ratio(1, 8)? => {}
        Command::Create(create) => {
            create.payload = table;
            if u.ratio(1, 4)? {
                create.archived_upstreams = vec![(word(u)?.into(), end(u)?)];
            }
        }
        Command::Update(update) => update.payload = table,
        Command::Close(close) if u.ratio(1, 4)? => {
            return Ok(Command::Save { token: close.token, data: close.output });
        }
        Command::Close(close) => close.again_after_ms = span(u)?,
        _ => {}
    }
    Ok(command)
}
