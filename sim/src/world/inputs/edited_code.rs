//! S118 for code whose steps have changed a little since its journal was written. The workload's
//! changed code matches no entry at all, so it could not get another call's result.

use dtask_core::rng::Rng;
use dtask_core::spec::durable::{
    EntryKind, EntryState, Fingerprint, JournalEntry, StartedStep, StepInput,
};
use dtask_core::worker::durable::{Answer, Call, Replay};

use crate::check::{Verdict, hold};
use crate::world::names::pick;

/// The name and the input of a step.
type Step = (&'static str, u64);

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// The step gets the result of the old step at this position.
    Returns(u8),
    Runs,
    Diverges,
}

/// No step gets the result or the idempotency key of another input, and a new step runs only after
/// all recorded and started ones.
pub(super) fn s118_edits_are_noticed(rng: &mut Rng) -> Verdict {
    let draw = |rng: &mut Rng| (pick(rng, &["a", "a", "b", "c"]), 1 + rng.below(3));
    let old = Vec::from_iter((0..1 + rng.below(4)).map(|_| draw(rng)));
    let (mut new, place) = (old.clone(), rng.below(old.len() as u64) as usize);
    match rng.below(6) {
        0 => {}
        1 => new.insert(place, draw(rng)),
        2 => _ = new.remove(place),
        3 => new.swap(0, place),
        _ => new[place].1 += 1,
    }
    new.push(draw(rng));
    // The last old step may have started without ending.
    let recorded = old.len() - usize::from(rng.chance(1, 2));
    let mut replay = Replay::new(journal(&old, recorded), true);
    for (position, (name, input)) in new.iter().enumerate() {
        let found = match replay.call(Call::Step { name: (*name).into(), input: input_of(*input) })
        {
            Answer::Return(entry) => Outcome::Returns(entry.value[0]),
            Answer::RunStep(_) => Outcome::Runs,
            _ => Outcome::Diverges,
        };
        let due = expected(&old, recorded, &new[..=position]);
        hold!(
            "S118",
            found == due,
            "step {position} of {new:?} {found:?}, not {due:?}, after {recorded} of {old:?}"
        );
        if !matches!(found, Outcome::Returns(_)) {
            break;
        }
    }
    Ok(())
}

const fn input_of(number: u64) -> StepInput {
    StepInput::new(Fingerprint::from_bits(number), Fingerprint::NONE)
}

/// The full name of the last of `steps`.
fn full_name(steps: &[Step]) -> String {
    let name = steps[steps.len() - 1].0;
    match steps.iter().filter(|it| it.0 == name).count() {
        1 => name.into(),
        count => format!("{name}#{count}"),
    }
}

/// The journal in which the first `recorded` steps have ended, and any other has started.
fn journal(steps: &[Step], recorded: usize) -> Vec<JournalEntry> {
    let entries = steps.iter().enumerate().map(|(position, (_, input))| {
        let (name, input) = (full_name(&steps[..=position]), input_of(*input).fingerprint());
        if position == recorded {
            return StartedStep { name: name.into(), input, reads_key: true }.entry();
        }
        JournalEntry::new(name, EntryKind::Step, EntryState::Succeeded, vec![position as u8].into())
            .with_fingerprint(input)
    });
    entries.collect()
}

/// What becomes of the last of `calls`, if all earlier ones have returned.
fn expected(old: &[Step], recorded: usize, calls: &[Step]) -> Outcome {
    let (name, input) = calls[calls.len() - 1];
    let earlier_uses = calls.iter().filter(|it| it.0 == name).count() - 1;
    match (0..old.len()).filter(|it| old[*it].0 == name).nth(earlier_uses) {
        Some(own) if old[own].1 != input => Outcome::Diverges,
        Some(own) if own < recorded => Outcome::Returns(own as u8),
        Some(_) if calls.len() == old.len() => Outcome::Runs,
        None if calls.len() > old.len() => Outcome::Runs,
        _ => Outcome::Diverges,
    }
}
