//! Authorizes a client's command when it is applied, and writes its audit entry (P12.4, P12.8).
//! This applies only to secured clusters.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use crate::id::RecordRef;
use crate::namespace;
use crate::pass::{Pass, Role};
use crate::spec::conditions::{NOTIFY_KIND, NOTIFY_QUEUE};
use crate::spec::{Profile, steps};
use crate::state::apply::{Changes, EntryProfiles};
use crate::state::outbox::Change;
use crate::state::rows::acts::{Act, Verb, put_act};
use crate::state::rows::record::flag;
use crate::state::rows::tags::kind;
use crate::state::{Applied, Backfill, By, Command, Refusal, Rerun, Start, State, Wish};
use crate::stored_text;

/// The resources that an access token's scope must cover for a command.
enum Reach<'a> {
    /// A task that the command only stops.
    Task(RecordRef),
    /// Work that the command can start: the current task, and the profile and payload that it gets.
    Starts(Option<RecordRef>, Option<(u32, &'a [u8])>),
    /// All tasks of a queue. The empty name is the whole cluster.
    Queue(&'a str),
    /// The command affects nothing that a scope can restrict.
    Nothing,
}

impl State {
    /// Authorizes, applies and audits a client's command. Upholds S22: a lagging node may accept a
    /// revoked token, and the task may have moved to another queue since that node checked. Only
    /// the grant and the task at this log position count.
    pub(in crate::state::apply) fn apply_for(
        &mut self,
        by: &By<'_>,
        command: &Command<'_>,
        table: &mut EntryProfiles<'_>,
        newest: u64,
        changes: &mut Changes,
    ) -> Applied {
        if let Err(refusal) = self.judge(by, command, table) {
            return Applied::Refused(refusal);
        }
        let act = self.act_of(by, command);
        let before = self.values_edited_by(command);
        let answer = self.apply_command(command, table, newest, changes);
        let done = !matches!(answer, Applied::Refused(_) | Applied::Repeated { .. });
        if let Some(mut act) = act.filter(|_| done) {
            if let Some((before, after)) = before.zip(self.values_edited_by(command)) {
                act.detail = before.difference(&after).into();
            }
            let number = self.outbox.push(Change::Act);
            let row = self.digest.row(kind::AUDIT, |out| put_act(out, number, &act));
            self.digest.add(row);
            self.pinned.add_attempt(act.bytes());
            self.acts.insert(number, act);
        }
        answer
    }

    fn judge(
        &mut self,
        by: &By<'_>,
        command: &Command<'_>,
        table: &mut EntryProfiles<'_>,
    ) -> Result<(), Refusal> {
        let Some(hash) = by.hash else { return Ok(()) };
        let (least, reach) = self.reach(command, table)?;
        let pass = self.passes.get(by.name).filter(|pass| pass.hash == hash);
        let pass = pass.filter(|pass| pass.is_valid(self.meta.at)).ok_or(Refusal::Forbidden)?;
        // Upholds P12.10: a client must not occupy an id in another team's namespace.
        if !ids_of(command).into_iter().flatten().all(|id| pass.covers_id(id)) {
            return Err(Refusal::Forbidden);
        }
        let reaches = match reach {
            Reach::Nothing => true,
            Reach::Task(task) => self.sees(pass, task),
            Reach::Starts(task, new) => {
                let held = task.and_then(|task| self.record(self.task_of(task)?));
                let held = held.map(|task| (task.profile, task.body.payload()));
                held.into_iter().chain(new).all(|it| self.starts(pass, it))
            }
            Reach::Queue("") => !pass.is_confined(),
            Reach::Queue(queue) => pass.only_kinds().is_empty() && pass.covers_queue(queue),
        };
        if reaches && pass.role.includes(least) { Ok(()) } else { Err(Refusal::Forbidden) }
    }

    fn sees(&self, pass: &Pass, task: RecordRef) -> bool {
        let Some(task) = self.task_of(task).filter(|_| pass.is_confined()) else { return true };
        let sees = |queue: &str, kind: &str| pass.sees(queue, kind);
        self.profile_of(task)
            .is_none_or(|own| steps::each_class(own, self.payload_of(task.slot.0), sees))
    }

    /// The grant must cover all that the task starts, and all its upstream tasks (P18.8).
    fn starts(&self, pass: &Pass, (profile, payload): (u32, &[u8])) -> bool {
        let Some(held) = self.profiles.at(profile) else { return true };
        let reaches = |it: &Profile| {
            // Debounce replaces tasks of any type, so it needs access to all types.
            let alone = it.debounce.is_none() || pass.only_kinds().is_empty();
            let tells = it.conditions().notify.is_empty()
                || pass.starts(NOTIFY_KIND)
                    && pass.covers_queue(&namespace::whole(
                        pass.namespace().unwrap_or(""),
                        NOTIFY_QUEUE,
                    ));
            alone && tells && pass.sees(&it.queue, &it.kind) && pass.starts(&it.kind)
        };
        let mut before = self.ids_before(profile).filter_map(|id| self.find(id));
        steps::each_profile(&held.profile, payload, reaches)
            && self.ids_before(profile).all(|id| pass.covers_id(id))
            && before.all(|task| self.sees(pass, task))
    }

    /// The minimum role and the scope that a command requires.
    fn reach<'a>(
        &mut self,
        command: &Command<'a>,
        table: &mut EntryProfiles<'_>,
    ) -> Result<(Role, Reach<'a>), Refusal> {
        // For a run, use its task's profile: a started run may still have an older one.
        let of = |target: &RecordRef| {
            self.task_of(*target).and_then(|task| self.record(task)).map(|task| task.profile)
        };
        Ok(match command {
            Command::Create(create) => {
                let profile = table.resolve(self, create.profile)?;
                (Role::Submit, Reach::Starts(None, Some((profile, create.payload))))
            }
            Command::Update(update) => {
                let profile = table.resolve(self, update.profile)?;
                (Role::Submit, Reach::Starts(Some(update.target), Some((profile, update.payload))))
            }
            Command::Again { past, .. }
            | Command::DeletePast { past, .. }
            | Command::Revive { past, .. } => {
                // The task may have returned to memory and changed queues since its row was read.
                let back = self.find(past.id);
                let profile = table.resolve(self, past.profile)?;
                let payload = match command {
                    Command::Again { rerun: Rerun { payload: Some(own), .. }, .. } => own,
                    _ => past.payload,
                };
                (Role::Submit, Reach::Starts(back, Some((profile, payload))))
            }
            Command::Cancel { target, .. }
            | Command::Delete { target, .. }
            | Command::Pause { target, .. } => (Role::Submit, Reach::Task(*target)),
            Command::Trigger { target, rerun } => {
                (Role::Submit, Reach::Starts(Some(*target), of(target).zip(rerun.payload)))
            }
            Command::Resume { target, .. } | Command::Backfill(Backfill { target, .. }) => {
                (Role::Submit, Reach::Starts(Some(*target), None))
            }
            Command::Claim { .. } => (Role::Submit, Reach::Nothing),
            Command::Valve { queue, .. } | Command::Limit { queue, .. } => {
                (Role::Operate, Reach::Queue(queue))
            }
            Command::SkipAhead => (Role::Operate, Reach::Queue("")),
            // Administrative and internal commands require the highest role.
            Command::Pass { .. }
            | Command::Settings(_)
            | Command::Fault { .. }
            | Command::Open(_)
            | Command::Begin { .. }
            | Command::Save { .. }
            | Command::Close(_)
            | Command::Fire(_)
            | Command::Reschedule(_)
            | Command::TimeOut { .. }
            | Command::RegisterInstance { .. }
            | Command::RetireInstance { .. }
            | Command::HistoryStored { .. }
            | Command::HistoryDropped { .. }
            | Command::SetAddresses { .. }
            | Command::By(_)
            | Command::RaiseLevel(_) => (Role::Admin, Reach::Nothing),
        })
    }

    /// The audit entry for a command, if it gets one. Submits of one-off tasks get none: there can
    /// be 100,000 per second, and each task has an owner and tags.
    fn act_of(&self, by: &By<'_>, command: &Command<'_>) -> Option<Act> {
        let nothing = String::new;
        let (verb, target, detail): (_, Box<str>, String) = match command {
            Command::Create(create) => match create.start {
                Start::Recurring { .. } => (Verb::Submit, create.id.into(), nothing()),
                Start::Ready | Start::At(_) => return None,
            },
            Command::Update(update) => (Verb::Update, self.task_of_act(update.target)?, nothing()),
            Command::Pause { target, note } => {
                (Verb::Pause, self.task_of_act(*target)?, (*note).into())
            }
            Command::Resume { target, .. } => (Verb::Resume, self.task_of_act(*target)?, nothing()),
            Command::Cancel { target, .. } => {
                let record = self.record(*target)?;
                let detail = match record.has(flag::RUN) {
                    true => format!("run {}", record.body.run_head().number),
                    false => nothing(),
                };
                (Verb::Cancel, self.task_of_act(*target)?, detail)
            }
            Command::Trigger { target, rerun } => {
                let (verb, detail) = wish(rerun);
                (verb, self.task_of_act(*target)?, detail)
            }
            Command::Again { past, rerun } => {
                let (verb, detail) = wish(rerun);
                (verb, past.id.into(), detail)
            }
            Command::Revive { past, .. } => {
                (Verb::Resume, past.id.into(), stored_text::AUDIT_REVIVED.into())
            }
            Command::DeletePast { past, .. } => (Verb::Delete, past.id.into(), nothing()),
            Command::Backfill(backfill) => {
                let detail = match &backfill.hand {
                    Some(hand) => format!("from {} to {}", hand.next, hand.end),
                    None => "stopped".into(),
                };
                (Verb::Backfill, self.task_of_act(backfill.target)?, detail)
            }
            Command::Delete { target, .. } => (Verb::Delete, self.task_of_act(*target)?, nothing()),
            Command::Valve { queue, pause } => {
                let verb = match (queue.is_empty(), pause) {
                    (true, Some(_)) => Verb::PauseCluster,
                    (true, None) => Verb::ResumeCluster,
                    (false, Some(_)) => Verb::PauseQueue,
                    (false, None) => Verb::ResumeQueue,
                };
                (verb, (*queue).into(), pause.unwrap_or_default().into())
            }
            Command::SkipAhead => {
                (Verb::ResumeCluster, Box::default(), stored_text::AUDIT_SKIPPED_AHEAD.into())
            }
            Command::Limit { queue, .. } => (Verb::LimitQueue, (*queue).into(), nothing()),
            Command::Pass { name, pass } => match pass {
                Some(pass) => (Verb::CreateToken, (*name).into(), pass.role.name().into()),
                None => (Verb::RevokeToken, (*name).into(), nothing()),
            },
            Command::Settings(update) => {
                (Verb::UpdateSettings, Box::default(), update.audit_detail())
            }
            Command::Claim { .. }
            | Command::Fault { .. }
            | Command::Open(_)
            | Command::Begin { .. }
            | Command::Save { .. }
            | Command::Close(_)
            | Command::Fire(_)
            | Command::Reschedule(_)
            | Command::TimeOut { .. }
            | Command::RegisterInstance { .. }
            | Command::RetireInstance { .. }
            | Command::HistoryStored { .. }
            | Command::HistoryDropped { .. }
            | Command::SetAddresses { .. }
            | Command::By(_)
            | Command::RaiseLevel(_) => return None,
        };
        let name = if by.hash.is_some() { by.name } else { "" };
        let (at, by, detail) = (self.meta.at, name.into(), detail.into());
        Some(Act { at, by, verb, target, detail })
    }

    /// The id of a task, or of the task of a run.
    fn task_of_act(&self, target: RecordRef) -> Option<Box<str>> {
        Some(self.record(self.task_of(target)?)?.body.id().into())
    }
}

/// The task id and the request id that a command reserves.
fn ids_of<'a>(command: &Command<'a>) -> [Option<&'a str>; 2] {
    let (task, key) = match command {
        Command::Claim { request, .. } => return [None, Some(request)],
        Command::Create(create) => (Some(create.id), None),
        Command::Again { past, rerun } => (Some(past.id), rerun.key),
        Command::DeletePast { past, .. } | Command::Revive { past, .. } => (Some(past.id), None),
        Command::Cancel { key, .. } | Command::Backfill(Backfill { key, .. }) => (None, *key),
        Command::Trigger { rerun, .. } => (None, rerun.key),
        Command::Update(_)
        | Command::Delete { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::Valve { .. }
        | Command::SkipAhead
        | Command::Limit { .. }
        | Command::Pass { .. }
        | Command::Settings(_)
        | Command::Fault { .. }
        | Command::Open(_)
        | Command::Begin { .. }
        | Command::Save { .. }
        | Command::Close(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::RegisterInstance { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryStored { .. }
        | Command::HistoryDropped { .. }
        | Command::SetAddresses { .. }
        | Command::By(_)
        | Command::RaiseLevel(_) => (None, None),
    };
    [task, key.map(|key| key.request)]
}

fn wish(rerun: &Rerun<'_>) -> (Verb, String) {
    let (verb, run) = match rerun.wish {
        Wish::Trigger => (Verb::Trigger, None),
        Wish::RetryLatest => (Verb::Retry, None),
        Wish::Retry(run) => (Verb::Retry, Some(format!("run {run}"))),
    };
    // Record a run's own payload, or any command could pose as a run of a reviewed task. A table of
    // steps is excluded because the node generates it.
    let own = rerun.own_payload().filter(|own| !steps::is_table(own));
    let own = own.map(|own| stored_text::own_payload_detail(own.len()));
    (verb, run.into_iter().chain(own).collect::<alloc::vec::Vec<_>>().join(", "))
}
