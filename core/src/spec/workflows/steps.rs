//! Workflow steps, and the binary step table that is a workflow task's payload. The table is in
//! topological order, so it has no cycles and one pass can evaluate all steps (P18.1).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use super::upstream::{OnFailure, UpstreamResult};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::Token;
use crate::limits;
use crate::spec::codec::{put_profile, read_profile};
use crate::spec::error::{FieldError, InvalidReason, excerpt};
use crate::spec::names::check_id;
use crate::spec::task::Profile;
pub use crate::spec::task::WORKFLOW_KIND as KIND;

const MAGIC: &[u8] = b"\0steps\x01";

/// One step of a workflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkflowStep {
    /// Unique within the workflow.
    pub name: Box<str>,
    /// The names of the steps that this one depends on.
    pub after: Vec<Box<str>>,
    pub on_failure: OnFailure,
    pub work: StepTask,
}

/// The definition of the task that is created to run a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepTask {
    /// From 0 to 9.
    pub priority: u8,
    /// Includes the settings that the step inherits from its workflow.
    pub profile: Profile,
    pub payload: Bytes,
    /// In a retried workflow, the result of a step that already succeeded and is not run again.
    pub reused_result: Option<UpstreamResult>,
}

/// The id and name of a task that the cluster creates: a step, a child, a compensation, a hook or a
/// notification.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskNames<'a> {
    /// It has a `~`, so no client can have submitted it. It determines the task's role.
    pub(crate) id: &'a str,
    /// The name in lists of tasks, or empty. Unlike the id, it is the same in every run.
    pub(crate) name: &'a str,
}

/// A borrowed row of a step table, decoded only far enough to tell whether the step can start.
#[derive(Clone, Copy, Debug)]
pub struct StepRow<'a> {
    pub name: &'a str,
    pub on_failure: OnFailure,
    after: &'a [[u8; 2]],
    work: &'a [u8],
}

impl StepRow<'_> {
    /// The row indexes of the step's dependencies, which all precede it.
    pub fn after(&self) -> impl Iterator<Item = usize> + Clone {
        self.after.iter().map(|index| usize::from(u16::from_le_bytes(*index)))
    }

    /// Decodes only the step's queue and type, which start its profile.
    fn class(&self) -> Result<(&str, &str), DecodeError> {
        let mut from = Cursor::new(self.work);
        let (_priority, mut profile) = (from.u8()?, Cursor::new(from.bytes()?));
        let kind = profile.text()?;
        Ok((profile.text()?, kind))
    }

    /// Decodes the rest of the row. Fails if it is malformed or the step has steps of its own.
    pub fn work(&self) -> Result<StepTask, DecodeError> {
        let mut from = Cursor::new(self.work);
        let (priority, profile) = (from.u8()?, read_profile(from.bytes()?)?);
        let payload = Bytes::copy_from_slice(from.bytes()?);
        let reused_result = from.option(UpstreamResult::read)?;
        if priority > limits::PRIORITY_MAX || profile.has_steps() || profile.debounce.is_some() {
            return Err(DecodeError::Range("a step"));
        }
        Ok(StepTask { priority, profile, payload, reused_result })
    }
}

pub fn is_table(payload: &[u8]) -> bool {
    payload.starts_with(MAGIC)
}

/// Splits a step table into rows, and checks its limits and order.
pub fn rows(table: &[u8]) -> Result<Vec<StepRow<'_>>, DecodeError> {
    let mut from =
        Cursor::new(table.strip_prefix(MAGIC).ok_or(DecodeError::Range("a table of steps"))?);
    let (mut index, mut edges) = (0, 0);
    from.list(limits::STEPS_MAX, |from| {
        let (name, on_failure) =
            (from.text()?, from.one_of("a rule for failures", &OnFailure::ALL)?);
        let len = usize::from(from.u16()?);
        let row = StepRow {
            name,
            on_failure,
            after: from.take(2 * len)?.as_chunks().0,
            work: from.bytes()?,
        };
        edges += len;
        let fits = edges <= limits::STEP_EDGES_MAX && name.len() <= limits::STEP_NAME_CHARS_MAX;
        let ordered = row.after().all(|before| before < index);
        index += 1;
        if fits && ordered { Ok(row) } else { Err(DecodeError::Range("a step")) }
    })
}

/// Whether `holds` is true for a task's profile and for those of all its steps.
pub fn all_profiles(task: &Profile, payload: &[u8], holds: impl Fn(&Profile) -> bool) -> bool {
    let rows = if *task.kind == *KIND { rows(payload).unwrap_or_default() } else { Vec::new() };
    holds(task) && rows.iter().all(|row| row.work().is_ok_and(|step| holds(&step.profile)))
}

/// Like [`all_profiles`], but only for queues and types, which avoids copying.
pub fn all_classes(task: &Profile, payload: &[u8], holds: impl Fn(&str, &str) -> bool) -> bool {
    let rows = if *task.kind == *KIND { rows(payload).unwrap_or_default() } else { Vec::new() };
    holds(&task.queue, &task.kind)
        && rows.iter().all(|row| row.class().is_ok_and(|(queue, kind)| holds(queue, kind)))
}

/// Fully decodes a step table.
pub fn read(table: &[u8]) -> Result<Vec<WorkflowStep>, DecodeError> {
    let rows = rows(table)?;
    let step = |row: &StepRow<'_>| {
        let after = row.after().map(|before| rows[before].name.into()).collect();
        Ok(WorkflowStep {
            name: row.name.into(),
            after,
            on_failure: row.on_failure,
            work: row.work()?,
        })
    };
    rows.iter().map(step).collect()
}

/// Encodes steps as a table, keeping their order as far as dependencies allow. Fails on an invalid,
/// duplicate or unknown name, a cycle or an exceeded limit.
pub fn table(steps: &[WorkflowStep]) -> Result<Bytes, FieldError> {
    at_most(steps.len(), "steps", limits::STEPS_MAX)?;
    let edges = steps.iter().map(|step| step.after.len()).sum();
    at_most(edges, "dependencies", limits::STEP_EDGES_MAX)?;
    let before = dependency_indexes(steps)?;
    let order = topological_order(&before).map_err(|cycle| {
        let names: Vec<&str> = cycle.into_iter().map(|step| &*steps[step].name).collect();
        let detail = format!("the dependencies form a cycle: {}", names.join(" after "));
        FieldError::invalid("steps", detail, "remove one of these steps from an `after` list")
            .with_reason(InvalidReason::StepCycle)
    })?;
    let indexes: BTreeMap<usize, u16> = order.iter().copied().zip(0..).collect();
    let mut out = MAGIC.to_vec();
    out.put_list(&order, |out, &given| {
        let WorkflowStep { name, on_failure, work, after: _ } = &steps[given];
        let mut after: Vec<u16> = before[given].iter().map(|step| indexes[step]).collect();
        after.sort_unstable();
        let (mut rest, mut profile) = (vec![work.priority], Vec::new());
        put_profile(&mut profile, &work.profile);
        rest.put_bytes(&profile);
        rest.put_bytes(&work.payload);
        rest.put_option(work.reused_result.as_ref(), UpstreamResult::put);
        out.put_text(name);
        out.put_u8(*on_failure as u8);
        out.put_list(&after, |out, index| out.put_u16(*index));
        out.put_bytes(&rest);
    });
    at_most(out.len(), "bytes", limits::PAYLOAD_BYTES_MAX)?;
    Ok(out.into())
}

/// Checks a total over all steps, described by `what`, against its limit.
pub fn at_most(given: usize, what: &str, max: usize) -> Result<(), FieldError> {
    if given <= max {
        return Ok(());
    }
    let hint = "process several items per step, and pass references instead of large data";
    Err(FieldError::invalid("steps", format!("has {given} {what}, but the limit is {max}"), hint))
}

/// Validates the step names, and returns the indexes of each step's dependencies.
fn dependency_indexes(steps: &[WorkflowStep]) -> Result<Vec<BTreeSet<usize>>, FieldError> {
    let mut indexes = BTreeMap::new();
    for (index, WorkflowStep { name, .. }) in steps.iter().enumerate() {
        let field = format!("steps[{index}].name");
        check_id(&field, name)?;
        if name.len() > limits::STEP_NAME_CHARS_MAX {
            let detail = format!(
                "has {} characters, but the limit is {}",
                name.len(),
                limits::STEP_NAME_CHARS_MAX
            );
            return Err(FieldError::invalid(field, detail, "use a shorter name"));
        }
        if indexes.insert(&**name, index).is_some() {
            return Err(FieldError::invalid(
                field,
                format!("the step name {name} is used twice"),
                "rename one of the steps",
            ));
        }
    }
    let of_step = |(index, step): (usize, &WorkflowStep)| {
        let unknown = |name: &str| {
            let (field, hint) =
                (format!("steps[{index}].after"), "use the name of a step in this workflow");
            FieldError::invalid(field, format!("unknown step {:?}", excerpt(name)), hint)
        };
        step.after
            .iter()
            .map(|name| indexes.get(&**name).copied().ok_or_else(|| unknown(name)))
            .collect()
    };
    steps.iter().enumerate().map(of_step).collect()
}

/// Sorts the steps topologically. On failure, returns a cycle with its first step at both ends.
fn topological_order(before: &[BTreeSet<usize>]) -> Result<Vec<usize>, Vec<usize>> {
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

/// The steps that a retry does not rerun: those that succeeded, as did all their ancestors (P18.5).
pub fn reusable_steps(
    steps: &[WorkflowStep],
    succeeded: impl Fn(&str) -> bool,
) -> BTreeSet<Box<str>> {
    let mut taken = BTreeSet::new();
    for step in steps {
        if succeeded(&step.name) && step.after.iter().all(|before| taken.contains(before)) {
            taken.insert(step.name.clone());
        }
    }
    taken
}

/// The id of a step's task. It is unique: client ids have no `~`, and fencing tokens never repeat.
pub fn id_of(task: &str, run: Token, step: &str) -> Box<str> {
    format!("{task}~{run}~{step}").into()
}
