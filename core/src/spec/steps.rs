//! The steps of a task, and the table of them that is its payload. Each step stands behind all that it
//! comes after, so whoever reads a table meets no cycle, and judges all steps in one pass (P18.1).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use super::codec::{put_profile, read_profile};
use super::draft::check_id;
use super::error::shown;
use super::error::{FieldError, InvalidReason};
use super::task::Profile;
use super::upstream::{Handed, OnFailure};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::Token;
use crate::limits;

/// The type of a task with steps.
pub const KIND: &str = "steps";
/// How a table begins.
const MARK: &[u8] = b"\0steps\x01";

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Once in its task.
    pub name: Box<str>,
    /// Names of those that it comes after.
    pub after: Vec<Box<str>>,
    /// What follows when one of them has not succeeded.
    pub on_failure: OnFailure,
    /// What it does.
    pub work: Work,
}

/// What the task is made of that a step becomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// 0..=9.
    pub priority: u8,
    /// With all that it has from its task.
    pub profile: Profile,
    /// For its handler.
    pub payload: Bytes,
    /// In the table of a retry: it is not run, since it had succeeded.
    pub taken_over: Option<Handed>,
}

/// A step in a table, read no further than it takes to say whether it may begin.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    /// Its name.
    pub name: &'a str,
    /// What follows when one before it has not succeeded.
    pub on_failure: OnFailure,
    after: &'a [[u8; 2]],
    work: &'a [u8],
}

impl Row<'_> {
    /// Places of those that it comes after, all before its own.
    pub fn after(&self) -> impl Iterator<Item = usize> + Clone {
        self.after.iter().map(|place| usize::from(u16::from_le_bytes(*place)))
    }

    /// Its queue and its type, with which its profile begins.
    fn class(&self) -> Result<(&str, &str), DecodeError> {
        let mut from = Cursor::new(self.work);
        let (_priority, mut profile) = (from.u8()?, Cursor::new(from.bytes()?));
        let kind = profile.text()?;
        Ok((profile.text()?, kind))
    }

    /// The rest of it.
    ///
    /// # Errors
    /// When the bytes are none, or a step is to have steps itself.
    pub fn work(&self) -> Result<Work, DecodeError> {
        let mut from = Cursor::new(self.work);
        let (priority, profile) = (from.u8()?, read_profile(from.bytes()?)?);
        let payload = Bytes::copy_from_slice(from.bytes()?);
        let taken_over = from.option(Handed::read)?;
        if priority > limits::PRIORITY_MAX || profile.has_steps() || profile.debounce.is_some() {
            return Err(DecodeError::Range("a step"));
        }
        Ok(Work { priority, profile, payload, taken_over })
    }
}

/// Whether a payload says that it is a table.
pub fn is_table(payload: &[u8]) -> bool {
    payload.starts_with(MARK)
}

/// The rows of a table.
///
/// # Errors
/// When the bytes are none.
pub fn rows(table: &[u8]) -> Result<Vec<Row<'_>>, DecodeError> {
    let mut from =
        Cursor::new(table.strip_prefix(MARK).ok_or(DecodeError::Range("a table of steps"))?);
    let (mut place, mut edges) = (0, 0);
    from.list(limits::STEPS_MAX, |from| {
        let (name, on_failure) =
            (from.text()?, from.one_of("a rule for failures", &OnFailure::ALL)?);
        let len = usize::from(from.u16()?);
        let row =
            Row { name, on_failure, after: from.take(2 * len)?.as_chunks().0, work: from.bytes()? };
        edges += len;
        let fits = edges <= limits::STEP_EDGES_MAX && name.len() <= limits::STEP_NAME_CHARS_MAX;
        let ordered = row.after().all(|before| before < place);
        place += 1;
        if fits && ordered { Ok(row) } else { Err(DecodeError::Range("a step")) }
    })
}

/// Whether something holds of a task's profile, and of that of each of its steps.
pub fn each_profile(task: &Profile, payload: &[u8], holds: impl Fn(&Profile) -> bool) -> bool {
    let rows = if *task.kind == *KIND { rows(payload).unwrap_or_default() } else { Vec::new() };
    holds(task) && rows.iter().all(|row| row.work().is_ok_and(|step| holds(&step.profile)))
}

/// The same of their queues and types alone, for which nothing is copied.
pub fn each_class(task: &Profile, payload: &[u8], holds: impl Fn(&str, &str) -> bool) -> bool {
    let rows = if *task.kind == *KIND { rows(payload).unwrap_or_default() } else { Vec::new() };
    holds(&task.queue, &task.kind)
        && rows.iter().all(|row| row.class().is_ok_and(|(queue, kind)| holds(queue, kind)))
}

/// The steps of a table.
///
/// # Errors
/// When the bytes are none.
pub fn read(table: &[u8]) -> Result<Vec<Step>, DecodeError> {
    let rows = rows(table)?;
    let step = |row: &Row<'_>| {
        let after = row.after().map(|before| rows[before].name.into()).collect();
        Ok(Step { name: row.name.into(), after, on_failure: row.on_failure, work: row.work()? })
    };
    rows.iter().map(step).collect()
}

/// The table of these steps; they keep their order as far as it is one in which they can run.
///
/// # Errors
/// A name that is wrong, given twice or unknown; a cycle; more than the bounds allow.
pub fn table(steps: &[Step]) -> Result<Bytes, FieldError> {
    at_most(steps.len(), "steps", limits::STEPS_MAX)?;
    let edges = steps.iter().map(|step| step.after.len()).sum();
    at_most(edges, "dependencies", limits::STEP_EDGES_MAX)?;
    let before = before(steps)?;
    let order = order(&before).map_err(|cycle| {
        let names: Vec<&str> = cycle.into_iter().map(|step| &*steps[step].name).collect();
        let detail = format!("the dependencies form a cycle: {}", names.join(" after "));
        FieldError::invalid("steps", detail, "remove one of these steps from an `after` list")
            .because(InvalidReason::StepCycle)
    })?;
    let places: BTreeMap<usize, u16> = order.iter().copied().zip(0..).collect();
    let mut out = MARK.to_vec();
    out.put_list(&order, |out, &given| {
        let Step { name, on_failure, work, after: _ } = &steps[given];
        let mut after: Vec<u16> = before[given].iter().map(|step| places[step]).collect();
        after.sort_unstable();
        let (mut rest, mut profile) = (vec![work.priority], Vec::new());
        put_profile(&mut profile, &work.profile);
        rest.put_bytes(&profile);
        rest.put_bytes(&work.payload);
        rest.put_option(work.taken_over.as_ref(), Handed::put);
        out.put_text(name);
        out.put_u8(*on_failure as u8);
        out.put_list(&after, |out, place| out.put_u16(*place));
        out.put_bytes(&rest);
    });
    at_most(out.len(), "bytes", limits::PAYLOAD_BYTES_MAX)?;
    Ok(out.into())
}

/// Checks a number that steps have together.
///
/// # Errors
/// When it is above `most`.
pub fn at_most(given: usize, what: &str, most: usize) -> Result<(), FieldError> {
    if given <= most {
        return Ok(());
    }
    let hint = "process several items per step, and pass references instead of large data";
    Err(FieldError::invalid("steps", format!("has {given} {what}, but the limit is {most}"), hint))
}

/// For each step, where those stand that it comes after.
fn before(steps: &[Step]) -> Result<Vec<BTreeSet<usize>>, FieldError> {
    let mut places = BTreeMap::new();
    for (place, Step { name, .. }) in steps.iter().enumerate() {
        let field = format!("steps[{place}].name");
        check_id(&field, name)?;
        if name.len() > limits::STEP_NAME_CHARS_MAX {
            let detail = format!(
                "has {} characters, but the limit is {}",
                name.len(),
                limits::STEP_NAME_CHARS_MAX
            );
            return Err(FieldError::invalid(field, detail, "use a shorter name"));
        }
        if places.insert(&**name, place).is_some() {
            return Err(FieldError::invalid(
                field,
                format!("the step name {name} is used twice"),
                "rename one of the steps",
            ));
        }
    }
    let of_step = |(place, step): (usize, &Step)| {
        let unknown = |name: &str| {
            let (field, hint) =
                (format!("steps[{place}].after"), "use the name of a step in this workflow");
            FieldError::invalid(field, format!("unknown step {:?}", shown(name)), hint)
        };
        step.after
            .iter()
            .map(|name| places.get(&**name).copied().ok_or_else(|| unknown(name)))
            .collect()
    };
    steps.iter().enumerate().map(of_step).collect()
}

/// Each behind all that it comes after, or a cycle with its first step at both ends.
fn order(before: &[BTreeSet<usize>]) -> Result<Vec<usize>, Vec<usize>> {
    let (mut order, mut placed) = (Vec::new(), vec![false; before.len()]);
    for first in 0..before.len() {
        let mut path = vec![first];
        while let Some(&step) = path.last().filter(|step| !placed[**step]) {
            let Some(&next) = before[step].iter().find(|other| !placed[**other]) else {
                placed[step] = true;
                order.extend(path.pop());
                continue;
            };
            let again = path.iter().position(|other| *other == next);
            path.push(next);
            if let Some(again) = again {
                return Err(path.split_off(again));
            }
        }
    }
    Ok(order)
}

/// Which steps a retry need not run: those that had ended well, if all before them had too (P18.5).
pub fn to_take_over(steps: &[Step], ended_well: impl Fn(&str) -> bool) -> BTreeSet<Box<str>> {
    let mut taken = BTreeSet::new();
    for step in steps {
        if ended_well(&step.name) && step.after.iter().all(|before| taken.contains(before)) {
            taken.insert(step.name.clone());
        }
    }
    taken
}

/// The id of the task that a step becomes. No caller's id has a `~`, and no token is given twice.
pub fn id_of(task: &str, run: Token, step: &str) -> Box<str> {
    format!("{task}~{run}~{step}").into()
}

/// The token of the run's attempt, if the id is a step's.
pub fn run_token(id: &str) -> Option<Token> {
    let (token, _) = id.split_once('~')?.1.split_once('~')?;
    token.parse().ok().map(Token)
}

/// Task and step, if the id is a step's.
pub fn named_by(id: &str) -> Option<(&str, &str)> {
    let (task, rest) = id.split_once('~')?;
    Some((task, rest.split_once('~')?.1))
}
