//! The durable functions that simulated tasks run. Any payload stands for a program, which is
//! drawn from its hash. A program folds every result into one number, on which it branches.

use bytes::Bytes;
use dtask_core::namespace;
use dtask_core::rng::{Rng, mix};
use dtask_core::spec::durable::child;
use dtask_core::spec::durable::{EntryKind, EntryState, Fingerprint, JournalEntry, StepInput};
use dtask_core::spec::{
    Backoff, Conditions, NewTask, Profile, RetryPolicy, Schedule, TaskMetadata, TraceContext,
    WorkerRequirements,
};
use dtask_core::worker::HandlerExit;
use dtask_core::worker::durable::{Answer, Call, ChildCall};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::world::config::log_uniform;
use crate::world::names::{NameSet, pick};

/// The names of events. Other calls use them too, so that names repeat across kinds.
pub(in crate::world) const EVENTS: [&str; 2] = ["go", "go2"];
const NAMES: [&str; 4] = ["go", "go2", "go.", "pay"];
/// A program whose payload starts with this may wait for an event forever.
const PATIENT: &str = "patient";
/// The payload of a child or a compensation starts with one of these for each of its ancestors.
const GENERATION: u8 = b'>';

#[derive(Clone, Debug)]
enum Op {
    Step {
        name: Box<str>,
        fails: bool,
    },
    Wait(Call),
    /// Runs one of the lists, depending on the results so far.
    Branch([Vec<Op>; 2]),
    /// Runs the old or the new list.
    Changed(Box<str>, [Vec<Op>; 2]),
    Loop {
        name: Box<str>,
        times: u64,
        body: Vec<Op>,
    },
    /// Catches the failures and timeouts of its body.
    Try(Vec<Op>),
    /// Calls a child with this definition.
    Child(Box<str>, Bytes),
    Start {
        name: Box<str>,
        spec: Bytes,
        /// Runs between the start and the join.
        body: Vec<Op>,
        joins: bool,
    },
    Map {
        name: Box<str>,
        spec: Bytes,
        count: u64,
    },
    First {
        name: Box<str>,
        candidates: Vec<(&'static str, Option<Bytes>)>,
        timeout_ms: Option<u64>,
    },
    Undo(Box<str>, Bytes),
    /// Registers a compensation, runs the list, and releases the compensation.
    Guarded(Box<str>, Bytes, Vec<Op>),
}

/// The version of its code that a worker has deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    /// It has only the old side of each change, and does not call `changed`.
    Old,
    New,
    /// It has been changed without a guard, and matches no recorded entry.
    Broken,
}

/// Why a program has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// An error with this hash was not caught.
    Raised(u64),
    /// A call has no answer.
    Blocked,
}

#[derive(Clone, Debug)]
pub(super) struct Program {
    ops: Vec<Op>,
    pub(super) code: Code,
    /// The number of its ancestors.
    generation: usize,
}

/// The runs of a schedule would pile up if they waited forever.
pub(in crate::world) fn draw_payload(rng: &mut Rng, is_one_off: bool) -> Bytes {
    format!("{}{}", if is_one_off { PATIENT } else { "" }, rng.next_u64()).into()
}

fn generation_of(payload: &[u8]) -> usize {
    payload.iter().take_while(|byte| **byte == GENERATION).count()
}

/// How a child or a compensation that is not durable ends without faults. `None` for another task.
pub(in crate::world) fn plain_exit(payload: &[u8]) -> Option<HandlerExit> {
    (generation_of(payload) > 0).then(|| match xxh3_64(payload) {
        hash if hash.is_multiple_of(8) => HandlerExit::failure("declined", false),
        hash => HandlerExit::success(child_result(hash)),
    })
}

pub(super) fn child_result(sum: u64) -> Bytes {
    sum.to_string().into()
}

impl Program {
    /// The program of the task `id`, whose children use `names`.
    pub(super) fn of(id: &str, payload: &[u8], code: Code, names: NameSet) -> Self {
        let generation = generation_of(payload);
        let mut generator = Generator {
            rng: Rng::new(xxh3_64(payload)),
            is_patient: payload.starts_with(PATIENT.as_bytes()),
            prefix: if code == Code::Broken { "new " } else { "" },
            generation,
            home: namespace::of(id),
            names,
        };
        let is_saga = generation == 0 && xxh3_64(payload).is_multiple_of(8);
        let ops = if is_saga { generator.saga() } else { generator.ops(generation.min(2) as u64) };
        Self { ops, code, generation }
    }

    pub(super) const fn is_child(&self) -> bool {
        self.generation > 0
    }

    /// Runs the program from its start. `host` answers its calls.
    pub(super) fn run(&self, host: &mut dyn FnMut(Call) -> Option<Answer>) -> Result<u64, Stop> {
        Interpreter { host, code: self.code, generation: self.generation }.run(&self.ops, 0)
    }
}

struct Generator<'a> {
    rng: Rng,
    is_patient: bool,
    prefix: &'static str,
    generation: usize,
    home: &'a str,
    names: NameSet,
}

impl Generator<'_> {
    fn ops(&mut self, depth: u64) -> Vec<Op> {
        let count = 1 + self.rng.below(if depth == 0 { 5 } else { 2 });
        (0..count).map(|_| self.op(depth)).collect()
    }

    /// Steps of which the last fails. The first has an undo before it, as a plain retry needs.
    fn saga(&mut self) -> Vec<Op> {
        let (count, mut ops) = (2 + self.rng.below(2), Vec::new());
        for number in 1..=count {
            let name: Box<str> = format!("{}{}", self.prefix, pick(&mut self.rng, &NAMES)).into();
            if number == 1 || self.rng.chance(1, 3) {
                ops.push(Op::Undo(format!("{name}.undo").into(), self.spec()));
            }
            ops.push(Op::Step { name, fails: number == count });
        }
        ops
    }

    fn op(&mut self, depth: u64) -> Op {
        let rng = &mut self.rng;
        let name = format!("{}{}", self.prefix, pick(rng, &NAMES)).into();
        let ms = if rng.chance(1, 8) { 0 } else { log_uniform(rng, 20, 4_000) };
        if self.generation < 3 && rng.chance(1, 3) {
            return self.op_with_tasks(name, depth, ms);
        }
        match rng.below(if depth < 3 { 16 - 2 * depth } else { 8 }) {
            0..=3 => Op::Step { name, fails: rng.chance(1, 10) },
            4 | 5 => Op::Wait(Call::Sleep { name, ms }),
            6 | 7 => {
                let name = format!("{}{}", self.prefix, pick(rng, &EVENTS)).into();
                let timeout_ms = (!self.is_patient || rng.chance(3, 4)).then_some(ms);
                let is_caught = rng.chance(7, 8);
                let wait = Op::Wait(Call::Event { name, timeout_ms });
                if is_caught { Op::Try(vec![wait]) } else { wait }
            }
            8 | 12 => {
                // The names of 10 iterations do not sort like their numbers.
                let times = if depth == 0 && rng.chance(1, 12) { 11 } else { 1 + rng.below(3) };
                Op::Loop { name, times, body: self.ops(depth + 1) }
            }
            9 | 13 => Op::Try(self.ops(depth + 1)),
            10 | 14 => Op::Changed(name, self.sides(depth)),
            _ => Op::Branch(self.sides(depth)),
        }
    }

    fn op_with_tasks(&mut self, name: Box<str>, depth: u64, ms: u64) -> Op {
        let spec = self.spec();
        let op = match self.rng.below(12) {
            0 if depth < 2 => return Op::Guarded(name, spec, self.ops(depth + 1)),
            0..=3 => return Op::Undo(name, spec),
            4 | 5 => Op::Child(name, spec),
            6..=8 => {
                let body = if depth < 3 { self.ops(depth + 1) } else { Vec::new() };
                Op::Start { name, spec, body, joins: self.rng.chance(1, 2) }
            }
            9 => Op::Map { name, spec, count: self.rng.below(4) },
            _ => {
                let all = [
                    ("a", Some(spec)),
                    (EVENTS[0], None),
                    ("a.", Some(self.spec())),
                    (EVENTS[1], None),
                ];
                let chosen = 1 + self.rng.below(15);
                let all = all.into_iter().enumerate().filter(|(bit, _)| chosen >> bit & 1 == 1);
                let candidates = Vec::from_iter(all.map(|(_, candidate)| candidate));
                let has_task = candidates.iter().any(|(_, task)| task.is_some());
                Op::First {
                    name,
                    candidates,
                    timeout_ms: (!has_task || self.rng.chance(1, 2)).then_some(ms),
                }
            }
        };
        if self.rng.chance(2, 3) { Op::Try(vec![op]) } else { op }
    }

    /// Draws the definition of a child or a compensation.
    fn spec(&mut self) -> Bytes {
        let rng = &mut self.rng;
        let durable = rng.chance(1, 4);
        let mut limit = || rng.chance(1, 6).then(|| log_uniform(rng, 1_000, 5_000));
        let conditions = Conditions {
            deadline_ms: limit(),
            queue_timeout_ms: limit(),
            at_most_once: !durable && rng.chance(1, 8),
            needs: WorkerRequirements { durable, ..WorkerRequirements::default() },
            ..Conditions::default()
        };
        let retry = RetryPolicy {
            max_retries: rng.below(3) as u16,
            backoff: Backoff::Fixed,
            backoff_base_ms: 200,
            backoff_max_ms: 200,
            no_retry_exit: Vec::new(),
        };
        let profile = Profile {
            kind: pick(rng, &self.names.kinds).into(),
            queue: namespace::local_name(self.home, self.names.queue_for(rng, self.home)).into(),
            retry,
            run_timeout_ms: log_uniform(rng, 500, 10_000),
            // No parent has this key, so a child in an ordered queue cannot wait for an ancestor.
            key: if !durable && rng.chance(1, 8) { "child" } else { "" }.into(),
            debounce: None,
            about: TaskMetadata::default(),
            conditions: conditions.boxed(),
        };
        child::encode(Ok(&NewTask {
            id: Box::default(),
            name: Box::default(),
            payload: Bytes::new(),
            priority: rng.below(10) as u8,
            schedule: Schedule::Now,
            profile,
            archived_upstreams: Vec::new(),
            absent_as_of: None,
            trace: TraceContext::default(),
        }))
    }

    fn sides(&mut self, depth: u64) -> [Vec<Op>; 2] {
        [self.ops(depth + 1), self.ops(depth + 1)]
    }
}

struct Interpreter<'a> {
    host: &'a mut dyn FnMut(Call) -> Option<Answer>,
    code: Code,
    generation: usize,
}

/// Adds a call's result to `sum`. The error of a child names its task, so only its state counts.
fn fold(sum: u64, entry: &JournalEntry) -> Result<u64, Stop> {
    let sum = xxh3_64_with_seed(entry.name.as_bytes(), sum);
    match (entry.state, entry.kind) {
        (EntryState::Succeeded, _) => Ok(xxh3_64_with_seed(&entry.value, sum)),
        (state, EntryKind::Child) => Err(Stop::Raised(mix(sum ^ state as u64))),
        _ => Err(Stop::Raised(xxh3_64_with_seed(&entry.value, sum))),
    }
}

/// Half of the calls have a fingerprint.
const fn input_of(sum: u64) -> StepInput {
    let input = Fingerprint::from_bits(if sum & 2 == 0 { sum >> 32 | 1 } else { 0 });
    StepInput::new(input, Fingerprint::NONE)
}

fn encode(sum: u64) -> Bytes {
    Bytes::copy_from_slice(&sum.to_le_bytes())
}

fn fold_all(sum: u64, answer: Answer) -> Result<u64, Stop> {
    match answer {
        Answer::Return(entry) => fold(sum, &entry),
        Answer::ReturnAll(entries) => entries.iter().try_fold(sum, fold),
        _ => Err(Stop::Blocked),
    }
}

fn decode(state: &[u8]) -> u64 {
    state.try_into().map_or(0, u64::from_le_bytes)
}

impl Interpreter<'_> {
    fn call(&mut self, call: Call) -> Result<Answer, Stop> {
        (self.host)(call).ok_or(Stop::Blocked)
    }

    fn run(&mut self, ops: &[Op], sum: u64) -> Result<u64, Stop> {
        ops.iter().try_fold(sum, |sum, op| self.perform(op, sum))
    }

    fn perform(&mut self, op: &Op, sum: u64) -> Result<u64, Stop> {
        let ancestors = char::from(GENERATION).to_string().repeat(self.generation + 1);
        let task = |spec: &Bytes, item: u64| {
            let payload = format!("{ancestors}{} {item}", mix(sum ^ xxh3_64(spec)));
            ChildCall::new(spec.clone(), Box::default(), payload.into())
        };
        let answer = match op {
            Op::Child(name, spec) => {
                self.call(Call::Child { name: name.clone(), task: task(spec, 0) })?
            }
            Op::Undo(name, spec) => {
                self.call(Call::Undo { name: name.clone(), task: task(spec, 0) })?
            }
            Op::Guarded(name, spec, body) => {
                self.call(Call::Undo { name: name.clone(), task: task(spec, 0) })?;
                let sum = self.run(body, sum)?;
                return self.call(Call::Release(name.clone())).map(|_| sum);
            }
            Op::Start { name, spec, body, joins } => {
                let started = self.call(Call::Start { name: name.clone(), task: task(spec, 0) })?;
                let Answer::Started(handle) = started else { return Err(Stop::Blocked) };
                let sum = self.run(body, sum)?;
                return if *joins {
                    fold_all(sum, self.call(Call::Join(handle))?)
                } else {
                    Ok(sum)
                };
            }
            Op::Map { name, spec, count } => {
                let tasks = (0..*count).map(|item| task(spec, item)).collect();
                self.call(Call::Map { name: name.clone(), tasks })?
            }
            Op::First { name, candidates, timeout_ms } => {
                let candidate = |(key, spec): &(&str, Option<Bytes>)| {
                    ((*key).into(), spec.as_ref().map(|spec| task(spec, 0)))
                };
                let candidates = candidates.iter().map(candidate).collect();
                self.call(Call::First { name: name.clone(), candidates, timeout_ms: *timeout_ms })?
            }
            Op::Step { name, fails } => {
                match self.call(Call::Step { name: name.clone(), input: input_of(sum) })? {
                    Answer::RunStep(_) => {
                        self.call(Call::EndStep { failed: *fails, value: encode(mix(sum)) })?
                    }
                    recorded => recorded,
                }
            }
            Op::Wait(call) => self.call(call.clone())?,
            Op::Branch(sides) => return self.run(&sides[(sum & 1) as usize], sum),
            Op::Changed(name, sides) => {
                let is_new = self.code != Code::Old
                    && self.call(Call::Changed(name.clone()))? == Answer::Changed(true);
                return self.run(&sides[usize::from(is_new)], sum);
            }
            Op::Loop { name, times, body } => self.repeat(name, *times, body, sum)?,
            Op::Try(body) => {
                return match self.run(body, sum) {
                    Err(Stop::Raised(error)) => Ok(mix(sum ^ error)),
                    other => other,
                };
            }
        };
        fold_all(sum, answer)
    }

    fn repeat(&mut self, name: &str, times: u64, body: &[Op], first: u64) -> Result<Answer, Stop> {
        let mut answer = self.call(Call::Loop { name: name.into(), input: input_of(first) })?;
        while let Answer::Iterate { number, state } = answer {
            answer = match self.run(body, state.map_or(first, |state| decode(&state))) {
                Ok(sum) if number < times => self.call(Call::Next(encode(sum)))?,
                Ok(sum) => self.call(Call::Done(encode(sum)))?,
                Err(Stop::Blocked) => return Err(Stop::Blocked),
                Err(error) => return self.call(Call::Leave).and(Err(error)),
            };
        }
        Ok(answer)
    }
}
