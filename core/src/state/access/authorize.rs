//! Authorizes a client's command when it is applied (P12.4). This applies only to secured clusters.

use super::audit::{Actor, apply_audited};
use crate::grant::{NO_ACTOR, Role, TokenGrant};
use crate::id::RecordRef;
use crate::namespace;
use crate::spec::Profile;
use crate::spec::access::MissingAccess;
use crate::spec::workflows::steps;
use crate::state::changes::Changes;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::{
    Applied, Backfill, Command, PrincipalRef, Refusal, Rerun, SendEvent, State, workflows,
};

/// The definition of work that a command can start. A workflow's payload has its steps' profiles.
#[derive(Clone, Copy)]
struct Work<'a> {
    profile: u32,
    payload: &'a [u8],
}

/// The resources that an access token's scope must cover for a command.
enum CommandScope<'a> {
    /// A task that the command only stops.
    Task(RecordRef),
    /// Work that the command can start: the current task, and the profile and payload that it gets.
    Starts(Option<RecordRef>, Option<Work<'a>>),
    /// All tasks of a queue. The empty name is the whole cluster.
    Queue(&'a str),
    /// All tasks of a namespace. The default namespace needs an unrestricted token.
    Namespace(&'a str),
    /// The command affects nothing that a scope can restrict.
    Unscoped,
}

/// Authorizes, applies and audits a client's command. Upholds S22: a lagging node may accept a
/// revoked token, and the task may have moved to another queue since that node checked. Only
/// the grant and the task at this log position count.
pub(in crate::state) fn apply_on_behalf_of(
    state: &mut State,
    principal: &PrincipalRef<'_>,
    command: &Command<'_>,
    table: &mut EntryProfiles<'_>,
    newest: u64,
    changes: &mut Changes,
) -> Applied {
    if let Err(refusal) = authorize(state, principal, command, table) {
        return Applied::Refused(refusal);
    }
    let is_anonymous = principal.bulk.is_some() && principal.name == NO_ACTOR;
    let by = if principal.hash.is_some() || is_anonymous { principal.name } else { "" };
    let by = state.cluster.grants.get(by).map_or(by, |grant| grant.actor(by));
    apply_audited(state, Actor { name: by, bulk: principal.bulk }, command, table, newest, changes)
}

fn authorize(
    state: &mut State,
    principal: &PrincipalRef<'_>,
    command: &Command<'_>,
    table: &mut EntryProfiles<'_>,
) -> Result<(), Refusal> {
    let Some(hash) = principal.hash else { return Ok(()) };
    let (required, scope) = required_access(state, command, table)?;
    let grant = state.cluster.grants.get(principal.name);
    let grant = grant.filter(|it| it.accepts(hash, state.meta.at)).ok_or(Refusal::Forbidden)?;
    // Any session may end itself.
    if matches!(command, Command::SetGrant { name, grant: None } if *name == principal.name)
        && grant.session.is_some()
    {
        return Ok(());
    }
    // Upholds P12.10: a client must not occupy an id in another team's namespace.
    if !reserved_ids(command).into_iter().flatten().all(|id| grant.covers_id(id)) {
        return Err(Refusal::Forbidden);
    }
    let is_covered = match scope {
        CommandScope::Unscoped => true,
        CommandScope::Task(task) => may_see(state, grant, task),
        CommandScope::Starts(task, new) => {
            let held = task.and_then(|task| state.record(state.task_of(task)?));
            let held =
                held.map(|task| Work { profile: task.profile, payload: task.body.payload() });
            held.into_iter().chain(new).all(|it| may_start(state, grant, it))
        }
        CommandScope::Queue("") | CommandScope::Namespace("") => !grant.is_scoped(),
        CommandScope::Namespace(name) => {
            let all = namespace::qualify(name, namespace::WILDCARD);
            grant.scoped_kinds().is_empty() && grant.covers_queue(&all)
        }
        CommandScope::Queue(queue) => grant.scoped_kinds().is_empty() && grant.covers_queue(queue),
    };
    if is_covered && grant.role.permits(required) { Ok(()) } else { Err(Refusal::Forbidden) }
}

fn may_see(state: &State, grant: &TokenGrant, task: RecordRef) -> bool {
    let Some(task) = state.task_of(task).filter(|_| grant.is_scoped()) else { return true };
    let sees = |queue: &str, kind: &str| grant.can_access(queue, kind);
    state
        .profile_of(task)
        .is_none_or(|own| steps::all_classes(own, state.records.payload_of(task.slot), sees))
}

/// The grant must cover all that the task starts, and all its upstream tasks (P18.8).
fn may_start(state: &State, grant: &TokenGrant, Work { profile, payload }: Work<'_>) -> bool {
    let Some(held) = state.records.profile(profile) else { return true };
    let is_covered = |it: &Profile| MissingAccess::to_start(grant, it).is_none();
    let mut before = workflows::upstream_ids(state, profile).filter_map(|id| state.find(id));
    steps::all_profiles(&held.profile, payload, is_covered)
        && workflows::upstream_ids(state, profile).all(|id| grant.covers_id(id))
        && before.all(|task| may_see(state, grant, task))
}

fn required_access<'a>(
    state: &mut State,
    command: &'a Command<'_>,
    table: &mut EntryProfiles<'_>,
) -> Result<(Role, CommandScope<'a>), Refusal> {
    // For a run, use its task's profile: a started run may still have an older one.
    let of = |target: &RecordRef| {
        state.task_of(*target).and_then(|task| state.record(task)).map(|task| task.profile)
    };
    Ok(match command {
        Command::Create(create) => {
            let profile = table.resolve(state, create.profile)?;
            (
                Role::Submit,
                CommandScope::Starts(None, Some(Work { profile, payload: create.payload })),
            )
        }
        Command::Update(update) => {
            let profile = table.resolve(state, update.profile)?;
            let new = Work { profile, payload: update.payload };
            (Role::Submit, CommandScope::Starts(Some(update.target), Some(new)))
        }
        Command::Rerun { archived, .. }
        | Command::DeleteArchived { archived, .. }
        | Command::Revive { archived, .. } => {
            // The task may have returned to memory and changed queues since its row was read.
            let back = state.find(archived.id);
            let profile = table.resolve(state, archived.profile)?;
            let payload = match command {
                Command::Rerun { rerun: Rerun { payload: Some(own), .. }, .. } => own,
                _ => archived.payload,
            };
            (Role::Submit, CommandScope::Starts(back, Some(Work { profile, payload })))
        }
        Command::Cancel { target, .. }
        | Command::Delete { target, .. }
        | Command::Pause { target, .. } => (Role::Submit, CommandScope::Task(*target)),
        Command::Trigger { target, rerun } => {
            let own = of(target).zip(rerun.payload);
            let own = own.map(|(profile, payload)| Work { profile, payload });
            (Role::Submit, CommandScope::Starts(Some(*target), own))
        }
        Command::Resume { target, .. }
        | Command::Backfill(Backfill { target, .. })
        | Command::SendEvent(SendEvent { target, .. }) => {
            (Role::Submit, CommandScope::Starts(Some(*target), None))
        }
        Command::SetCalendar(change) => {
            (Role::Submit, CommandScope::Namespace(namespace::of(&change.name)))
        }
        Command::Claim { .. } => (Role::Submit, CommandScope::Unscoped),
        Command::SetQueuePause { queue, .. } | Command::Limit { queue, .. } => {
            (Role::Operate, CommandScope::Queue(queue))
        }
        Command::SkipAhead | Command::Erase { .. } => (Role::Operate, CommandScope::Queue("")),
        // Administrative and internal commands require the highest role.
        Command::SetGrant { .. }
        | Command::Settings(_)
        | Command::Fault { .. }
        | Command::Trouble(_)
        | Command::Observe(_)
        | Command::Open(_)
        | Command::Begin { .. }
        | Command::Save { .. }
        | Command::Write(_)
        | Command::Close(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::RegisterInstance { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryStored { .. }
        | Command::HistoryDropped { .. }
        | Command::SetAddresses { .. }
        | Command::OnBehalfOf(_)
        | Command::RaiseLevel(_) => (Role::Admin, CommandScope::Unscoped),
    })
}

fn reserved_ids<'a>(command: &'a Command<'_>) -> [Option<&'a str>; 2] {
    let (task, key) = match command {
        Command::Claim { request, .. } => return [None, Some(request)],
        Command::Create(create) => (Some(create.id), None),
        Command::SetCalendar(change) => (Some(&*change.name), None),
        Command::Rerun { archived, rerun } => (Some(archived.id), rerun.key),
        Command::DeleteArchived { archived, .. } | Command::Revive { archived, .. } => {
            (Some(archived.id), None)
        }
        Command::Cancel { key, .. }
        | Command::Backfill(Backfill { key, .. })
        | Command::SendEvent(SendEvent { key, .. }) => (None, *key),
        Command::Trigger { rerun, .. } => (None, rerun.key),
        Command::Update(_)
        | Command::Delete { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::SetQueuePause { .. }
        | Command::SkipAhead
        | Command::Erase { .. }
        | Command::Limit { .. }
        | Command::SetGrant { .. }
        | Command::Settings(_)
        | Command::Fault { .. }
        | Command::Trouble(_)
        | Command::Observe(_)
        | Command::Open(_)
        | Command::Begin { .. }
        | Command::Save { .. }
        | Command::Write(_)
        | Command::Close(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::RegisterInstance { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryStored { .. }
        | Command::HistoryDropped { .. }
        | Command::SetAddresses { .. }
        | Command::OnBehalfOf(_)
        | Command::RaiseLevel(_) => (None, None),
    };
    [task, key.map(|key| key.request)]
}
