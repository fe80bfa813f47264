//! Starts workflows and broadcasts, which take no slot themselves (P18.2). For a broadcast, the
//! leader also chooses the workers (P18.7).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::LazyCell;

use super::Pairing;
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::leader::workers::Workers;
use crate::limits;
use crate::state::{ClassId, Command, ReadyRun, State};
use crate::time::{Instant, Timestamp};

/// Begins the oldest ready runs of `classes`, up to about 1,000 steps per entry (P1.5). `opens` are
/// the starts of the same plan.
pub(super) fn plan(
    now: Instant,
    at: Timestamp,
    state: &State,
    classes: &[ClassId],
    opens: &[Pairing],
    workers: &Workers,
    drafts: &mut Drafts,
) {
    // While due alarms are pending, workflows that have already begun go first.
    if classes.is_empty() || state.is_plain() || state.has_overdue_alarms() {
        return;
    }
    let sessions = workers.sessions();
    let reconnected = LazyCell::new(|| workers.registry().have_workers_reconnected(now, sessions));
    // `Begin` commands precede `opens` in the entry, so they must not take a concurrency key from
    // an older run.
    let keyed_opens: BTreeSet<_> = opens.iter().filter_map(|open| open.key_position).collect();
    let free = |run: &ReadyRun| {
        let is_first = |key| keyed_opens.range((key, 0)..(key, run.sequence)).next().is_none();
        !state.is_key_full(run.key) && run.key.is_none_or(is_first)
    };
    let (mut worker_sets, mut runs) = (Vec::<Vec<Box<str>>>::new(), Vec::new());
    for &class in classes {
        let Some((queue, kind, needs)) = state.names_of(class) else { continue };
        let mut names = BTreeSet::new();
        if needs.broadcast && *reconnected {
            let able = sessions.serving(queue, kind).filter(|it| it.meets(needs));
            names.extend(able.map(|session| &session.hello.name));
        }
        if !names.is_empty() || !needs.broadcast {
            let first = state.ready(class).filter(free).take(limits::ENTRY_COMMANDS_MAX);
            runs.extend(first.map(|run| (run, worker_sets.len())));
            worker_sets.push(names.into_iter().take(limits::STEPS_MAX).cloned().collect());
        }
    }
    runs.sort_unstable_by_key(|(run, _)| run.sequence);
    let mut begun = 0;
    for (ReadyRun { target, .. }, set) in runs {
        let workers: Vec<&str> = worker_sets[set].iter().map(|name| &**name).collect();
        begun += 1 + workers.len() + state.steps_len(target);
        drafts.push(at, &Command::Begin { target, workers }, Origin::Begin);
        if begun >= limits::STEPS_MAX {
            return;
        }
    }
}
