//! The durable functions that simulated tasks run. Any payload stands for a program, which is
//! drawn from its hash. A program folds every result into one number, on which it branches.

use bytes::Bytes;
use dtask_core::journal::EntryState;
use dtask_core::rng::{Rng, mix};
use dtask_core::worker::flow::{Answer, Call};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::world::config::log_uniform;
use crate::world::names::pick;

/// The names of events. Other calls use them too, so that names repeat across kinds.
pub(in crate::world) const EVENTS: [&str; 2] = ["go", "go2"];
const NAMES: [&str; 4] = ["go", "go2", "go.", "pay"];
/// A program whose payload starts with this may wait for an event forever.
const PATIENT: &str = "patient";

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
    /// Catches the failed steps and timeouts of its body.
    Try(Vec<Op>),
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
}

/// The runs of a schedule would pile up if they waited forever.
pub(in crate::world) fn draw_payload(rng: &mut Rng, is_one_off: bool) -> Bytes {
    format!("{}{}", if is_one_off { PATIENT } else { "" }, rng.next_u64()).into()
}

impl Program {
    pub(super) fn of(payload: &[u8], code: Code) -> Self {
        let mut generator = Generator {
            rng: Rng::new(xxh3_64(payload)),
            is_patient: payload.starts_with(PATIENT.as_bytes()),
            prefix: if code == Code::Broken { "new " } else { "" },
        };
        Self { ops: generator.ops(0), code }
    }

    /// Runs the program from its start. `host` answers its calls.
    pub(super) fn run(&self, host: &mut dyn FnMut(Call) -> Option<Answer>) -> Result<u64, Stop> {
        Interpreter { host, code: self.code }.run(&self.ops, 0)
    }
}

struct Generator {
    rng: Rng,
    is_patient: bool,
    prefix: &'static str,
}

impl Generator {
    fn ops(&mut self, depth: u64) -> Vec<Op> {
        let count = 1 + self.rng.below(if depth == 0 { 5 } else { 2 });
        (0..count).map(|_| self.op(depth)).collect()
    }

    fn op(&mut self, depth: u64) -> Op {
        let rng = &mut self.rng;
        let name = format!("{}{}", self.prefix, pick(rng, &NAMES)).into();
        let ms = if rng.chance(1, 8) { 0 } else { log_uniform(rng, 20, 4_000) };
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

    fn sides(&mut self, depth: u64) -> [Vec<Op>; 2] {
        [self.ops(depth + 1), self.ops(depth + 1)]
    }
}

struct Interpreter<'a> {
    host: &'a mut dyn FnMut(Call) -> Option<Answer>,
    code: Code,
}

fn encode(sum: u64) -> Bytes {
    Bytes::copy_from_slice(&sum.to_le_bytes())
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
        let answer = match op {
            Op::Step { name, fails } => match self.call(Call::Step(name.clone()))? {
                Answer::RunStep(_) => {
                    self.call(Call::EndStep { failed: *fails, value: encode(mix(sum)) })?
                }
                recorded => recorded,
            },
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
        let Answer::Return(entry) = answer else { return Err(Stop::Blocked) };
        let sum = xxh3_64_with_seed(&entry.value, sum);
        if entry.state == EntryState::Succeeded { Ok(sum) } else { Err(Stop::Raised(sum)) }
    }

    fn repeat(&mut self, name: &str, times: u64, body: &[Op], first: u64) -> Result<Answer, Stop> {
        let mut answer = self.call(Call::Loop(name.into()))?;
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
