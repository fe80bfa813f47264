//! S82: the sentence of a claim shows the claim's names and numbers, in any wording.

use dtask_explain::why::{Claim, JournalClaim, LineClaim, Paused, RaceEnd};

/// A value of `claim` that its sentence lacks, or the sentence if that is empty.
pub(super) fn unshown_value(claim: &Claim) -> Option<String> {
    let sentence = claim.to_string();
    let values = match claim {
        Claim::Waited(_) | Claim::Possible { .. } | Claim::HandlerTook(_) => Vec::new(),
        Claim::Unknown(_) | Claim::Caveat(_) => Vec::new(),
        Claim::Attempt { number, worker, .. } => texts(&[number, worker]),
        Claim::Retry { after_attempt } => texts(&[after_attempt]),
        Claim::PreviousRun(run) => texts(&[run]),
        Claim::Upstreams(tasks) => each(tasks),
        Claim::Leader { node, time, .. } => texts(&[node, time]),
        Claim::Pause { of: Paused::Queue(queue), by, .. } => [texts(&[queue]), each(by)].concat(),
        Claim::Pause { by, .. } => each(by),
        Claim::Line(claim) => {
            let holders = claim.holders().iter().map(|it| &it.task);
            [line_values(claim), each(holders)].concat()
        }
        Claim::Journal(claim) => journal_values(claim),
    };
    let missing = values.into_iter().find(|value| !sentence.contains(value));
    missing.or(sentence.is_empty().then_some(sentence))
}

fn line_values(claim: &LineClaim) -> Vec<String> {
    match claim {
        LineClaim::WorkersBusy | LineClaim::NoRoom { .. } => Vec::new(),
        LineClaim::SlotsTaken { used, limit, .. } => texts(&[used, limit]),
        LineClaim::QueueLimit { queue, limit, .. } => [texts(&[queue]), each(limit)].concat(),
        LineClaim::QueueRate { queue, rate } => [texts(&[queue]), each(rate)].concat(),
        LineClaim::NoWorker { queue, kind } => texts(&[queue, kind]),
        LineClaim::NoWorkerWith { queue, kind, labels, slots, .. } => {
            [texts(&[queue, kind]), each(labels), each((*slots > 1).then_some(slots))].concat()
        }
        LineClaim::KeyFull { key, .. } | LineClaim::Key(key) => texts(&[key]),
        LineClaim::KeyOrder { key, first } => texts(&[key, first]),
        LineClaim::KeyRate { key, rate } => texts(&[key, rate]),
        LineClaim::NeedsSlots(slots) => texts(&[slots]),
        LineClaim::ReservedFor(task) => each(task),
        LineClaim::SilentWorker(name) => texts(&[name]),
        LineClaim::Priority(priority) => texts(&[priority]),
    }
}

fn journal_values(claim: &JournalClaim) -> Vec<String> {
    match claim {
        JournalClaim::Sleep(name)
        | JournalClaim::Event { entry: name, .. }
        | JournalClaim::Diverged(name)
        | JournalClaim::Compensation { name, .. }
        | JournalClaim::Race { entry: name, end: None | Some(RaceEnd::TimedOut) } => texts(&[name]),
        JournalClaim::Race { entry, end: Some(RaceEnd::Event(event)) } => texts(&[entry, event]),
        JournalClaim::Children { entry, child }
        | JournalClaim::Race { entry, end: Some(RaceEnd::Child(child)) } => {
            texts(&[entry, &child.name])
        }
        JournalClaim::Ending(child) => each([&child.name]),
    }
}

fn texts(values: &[&dyn ToString]) -> Vec<String> {
    values.iter().map(|it| it.to_string()).collect()
}

fn each(values: impl IntoIterator<Item: ToString>) -> Vec<String> {
    values.into_iter().map(|it| it.to_string()).collect()
}
