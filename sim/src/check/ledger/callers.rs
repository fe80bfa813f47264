//! Whose commands take effect, and what is put on record of them: by a list of passes of its own (S22, S31).

use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

use dtask_core::id::RecordRef;
use dtask_core::pass::{Pass, Role};
use dtask_core::spec::Profile;
use dtask_core::state::Rerun;
use dtask_core::state::{Applied, Backfill, By, Command, Refusal, Start};
use dtask_core::time::Timestamp;

use super::Record;
use super::{Entry, Kind, Ledger};
use crate::check::{Verdict, hold};

/// Whoever an entry speaks for.
type Caller = (Box<str>, Option<[u8; 32]>);

/// What is known of callers.
#[derive(Debug, Default)]
pub(super) struct Callers {
    passes: BTreeMap<Box<str>, Pass>,
    now: Option<Caller>,
    /// Who did something in this entry, and to what.
    acts: Vec<(Box<str>, Box<str>)>,
}

/// Roles in the order in which each includes those before it; a worker asks for nothing.
const LADDER: [Role; 4] = [Role::Read, Role::Submit, Role::Operate, Role::Admin];

impl Callers {
    /// Another entry: nobody is named yet.
    pub(super) fn begin(&mut self) {
        self.now = None;
    }

    pub(super) fn speak(&mut self, by: Option<&By<'_>>) {
        self.now = by.map(|by| (by.name.into(), by.hash));
    }

    /// A pass was made, or taken back.
    fn pass(&mut self, name: &str, pass: Option<&Pass>) {
        match pass {
            Some(pass) => self.passes.insert(name.into(), pass.clone()),
            None => self.passes.remove(name),
        };
    }
}

/// What a command wants to touch.
struct Wish {
    /// Something may start by it.
    starts: bool,
    least: Role,
    profiles: Vec<Profile>,
    /// A whole queue, or all of them.
    queue: Option<Box<str>>,
    /// What is written of it, if something is.
    target: Option<Box<str>>,
    /// As the task stands by the log, if it is in memory: nobody else can tell.
    perhaps: Option<Profile>,
}

impl Wish {
    fn of_queue(queue: &str) -> Self {
        Self {
            starts: false,
            least: Role::Operate,
            profiles: Vec::new(),
            queue: Some(queue.into()),
            target: Some(queue.into()),
            perhaps: None,
        }
    }
}

impl Ledger {
    /// S22: a command takes effect exactly when its caller's pass is valid at its index and reaches the
    /// task as it is and as it becomes. Tells whether it was turned away.
    pub(super) fn s22_a_caller_reaches_no_further(
        &mut self,
        entry: Entry<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Result<bool, crate::check::Violation> {
        let forbidden = answer == Applied::Refused(Refusal::Forbidden);
        let Some((name, hash)) = self.callers.now.clone() else {
            hold!("S22", !forbidden, "{command:?} is forbidden, and nobody asked for it");
            self.agreed(command, answer);
            return Ok(false);
        };
        let Some(wish) = self.wish(entry, command) else { return Ok(forbidden) };
        if let Some(hash) = hash {
            let valid =
                |pass: &&Pass| pass.hash == hash && pass.until.is_none_or(|end| entry.at < end);
            let pass = self.callers.passes.get(&name).filter(valid);
            let (started, before) = self.further(command, &wish);
            let may = pass.is_some_and(|pass| {
                reaches(pass, &wish)
                    && started.iter().all(|it| touches(pass, it))
                    && (!wish.starts
                        || wish.profiles.iter().all(|it| {
                            it.conditions().notify.is_empty()
                                || pass.starts("http") && pass.covers_queue("notify")
                        }))
            });
            let elsewhere = |task: &Profile| pass.is_some_and(|pass| !touches(pass, task));
            let moved = wish.perhaps.iter().chain(before).any(elsewhere);
            hold!(
                "S22",
                may != forbidden || moved,
                "{name} may {}do {command:?}, and it was answered {answer:?}",
                if may { "" } else { "not " }
            );
        }
        let done = !matches!(answer, Applied::Refused(_) | Applied::Repeated { .. });
        if let Some(target) = wish.target.filter(|_| done) {
            let actor = if hash.is_some() { name } else { Box::default() };
            self.callers.acts.push((actor, target));
        }
        self.agreed(command, answer);
        Ok(forbidden)
    }

    /// Steps that start by a command, and tasks that these come after: the latter count while in memory.
    fn further(&self, command: &Command<'_>, wish: &Wish) -> (Vec<&Profile>, Vec<&Profile>) {
        let held = |target: &RecordRef| match self.records.get(&target.serial.0)? {
            Record { kind: Kind::Run { parent }, .. } => Some(self.records[parent].payload),
            task => Some(task.payload),
        };
        let tables = match command {
            Command::Create(create) => vec![Some(xxh3_64(create.payload))],
            Command::Again { rerun: Rerun { payload: Some(_), .. }, .. } => Vec::new(),
            Command::Again { past, .. }
            | Command::DeletePast { past, .. }
            | Command::Revive { past, .. } => {
                vec![Some(xxh3_64(past.payload))]
            }
            Command::Update(update) => vec![held(&update.target), Some(xxh3_64(update.payload))],
            Command::Cancel { target, .. }
            | Command::Delete { target, .. }
            | Command::Pause { target, .. }
            | Command::Resume { target, .. }
            | Command::Trigger { target, .. }
            | Command::Backfill(Backfill { target, .. }) => {
                vec![held(target)]
            }
            _ => return Default::default(),
        };
        let tables =
            tables.into_iter().zip(&wish.profiles).filter(|(_, task)| &*task.kind == "steps");
        let steps = tables.filter_map(|(table, _)| self.flows.tables.get(&table?)).flatten();
        let before = wish.profiles.iter().flat_map(|task| &task.conditions().after);
        (
            steps.map(|step| &step.work.profile).collect(),
            before
                .filter_map(|id| self.find(id))
                .flat_map(|(_, task)| {
                    let steps = self.flows.tables.get(&task.payload).into_iter().flatten();
                    steps.map(|step| &step.work.profile).chain([&task.profile])
                })
                .collect(),
        )
    }

    fn agreed(&mut self, command: &Command<'_>, answer: Applied) {
        if let (Command::Pass { name, pass }, Applied::Done) = (command, answer) {
            self.callers.pass(name, pass.as_deref());
        }
    }

    /// S31: what callers did in the last entry, to compare with what is on its way to history.
    pub fn take_acts(&mut self) -> Vec<(Box<str>, Box<str>)> {
        std::mem::take(&mut self.callers.acts)
    }

    fn wish(&self, entry: Entry<'_>, command: &Command<'_>) -> Option<Wish> {
        let task = |serial: u64, becomes: Option<Profile>| {
            let record = self.records.get(&serial);
            let owner = match record.map(|record| &record.kind) {
                Some(Kind::Run { parent }) => self.records.get(parent),
                _ => record,
            };
            let held = owner.map(|owner| owner.profile.clone());
            Wish {
                starts: false,
                least: Role::Submit,
                profiles: held.into_iter().chain(becomes).collect(),
                queue: None,
                target: owner.map(|owner| owner.id.clone()),
                perhaps: None,
            }
        };
        let new = |profile: u16, target: Option<Box<str>>| Wish {
            starts: true,
            least: Role::Submit,
            profiles: entry.bytes.profile(profile).into_iter().collect(),
            queue: None,
            target,
            perhaps: None,
        };
        Some(match command {
            Command::Create(create) => {
                let recurs = matches!(create.start, Start::Recurring { .. });
                new(create.profile, recurs.then(|| create.id.into()))
            }
            Command::Again { past, .. }
            | Command::DeletePast { past, .. }
            | Command::Revive { past, .. } => {
                let perhaps = self.find(past.id).map(|(_, task)| task.profile.clone());
                Wish { perhaps, ..new(past.profile, Some(past.id.into())) }
            }
            Command::Update(update) => {
                let becomes = entry.bytes.profile(update.profile).ok();
                Wish { starts: true, ..task(update.target.serial.0, becomes) }
            }
            Command::Cancel { target, .. }
            | Command::Delete { target, .. }
            | Command::Pause { target, .. } => task(target.serial.0, None),
            Command::Resume { target, .. }
            | Command::Trigger { target, .. }
            | Command::Backfill(Backfill { target, .. }) => {
                Wish { starts: true, ..task(target.serial.0, None) }
            }
            Command::Claim { .. } => Wish {
                starts: false,
                least: Role::Submit,
                profiles: Vec::new(),
                queue: None,
                target: None,
                perhaps: None,
            },
            Command::Valve { queue, .. } | Command::Limit { queue, .. } => Wish::of_queue(queue),
            Command::SkipAhead => Wish::of_queue(""),
            Command::Pass { name, .. } => Wish {
                starts: false,
                least: Role::Admin,
                profiles: Vec::new(),
                queue: None,
                target: Some((*name).into()),
                perhaps: None,
            },
            Command::Settings(_) => Wish { least: Role::Admin, queue: None, ..Wish::of_queue("") },
            // Nobody asks for these.
            _ => return None,
        })
    }
}

fn listed(list: &[Box<str>], word: &str) -> bool {
    list.is_empty() || list.contains(&word.into())
}

fn touches(pass: &Pass, profile: &Profile) -> bool {
    listed(&pass.queues, &profile.queue) && listed(&pass.kinds, &profile.kind)
}

fn reaches(pass: &Pass, wish: &Wish) -> bool {
    let rank = |role| LADDER.iter().position(|step| *step == role);
    let high = rank(pass.role) >= rank(wish.least) && pass.role != Role::Worker;
    let tasks = wish.profiles.iter().all(|profile| {
        // Those of a key take each other's place whatever their types.
        let shares = wish.starts && profile.debounce.is_some() && !pass.kinds.is_empty();
        touches(pass, profile) && !shares
    });
    let queue = match wish.queue.as_deref() {
        None => true,
        Some("") => pass.queues.is_empty() && pass.kinds.is_empty(),
        Some(queue) => listed(&pass.queues, queue) && pass.kinds.is_empty(),
    };
    high && tasks && queue
}

/// S31: each act of a caller is on its way to history with his name, and nothing else is.
pub fn s31_acts_have_their_actors<'a>(
    at: Timestamp,
    expected: &[(Box<str>, Box<str>)],
    found: impl Iterator<Item = (&'a str, &'a str)>,
) -> Verdict {
    let found: Vec<_> = found.collect();
    let expected: Vec<_> = expected.iter().map(|(by, target)| (&**by, &**target)).collect();
    hold!("S31", found == expected, "at {at} {expected:?} were done; on record are {found:?}");
    Ok(())
}
