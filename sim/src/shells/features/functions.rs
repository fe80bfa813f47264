//! The durable functions that [`super::durable`] submits, and the handlers that run them through
//! the worker host and the real `Replay`. A payload is a number, from which its program is drawn.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::rng::{Rng, mix};
use dtask_core::spec::durable::{EntryState, StepInput, Suspension, WriteResult};
use dtask_core::worker::durable::{Answer, Call, ChildCall, Replay};
use dtask_core::worker::{HandlerExit, HandlerSignal};
use dtask_proto::v1;
use dtask_worker::{
    AttemptControl, AttemptEvents, AttemptLog, HandlerError, Handlers, Runner, RunnerStart,
    TaskError, TaskHandle, start_function,
};
use tokio::sync::mpsc;

use super::client::{number_in, task};
use crate::check::{Verdict, hold};
use crate::shells::coverage;
use crate::shells::monitor::Monitor;
use crate::shells::worker::Script;
use crate::world::names::pick;

pub(super) const FUNCTION: &str = "function";
const CHILD: &str = "child";
const UNDO: &str = "undo";

/// What the handlers have done.
#[derive(Debug, Default)]
pub(super) struct DurableRecord {
    /// The payloads of the compensations that have started.
    pub(super) undone: BTreeSet<u64>,
    /// How many attempts of each task have ended at a wait.
    suspensions: BTreeMap<Box<str>, u16>,
}

/// One call of a function. Each gets the sum of the results so far as its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    Step,
    Sleep,
    Event,
    Child,
    Undo,
}

#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) payload: u64,
    ops: Vec<Op>,
    /// Whether it fails permanently after its last call.
    pub(super) fails: bool,
}

/// A call in the plain evaluation of a program.
#[derive(Clone, Debug)]
pub(super) struct PlainCall {
    pub(super) op: Op,
    pub(super) name: String,
    pub(super) input: u64,
    /// 0 for a call without a result.
    pub(super) result: u64,
}

impl Program {
    pub(super) fn of(payload: u64) -> Self {
        let rng = &mut Rng::new(payload);
        let choices = [Op::Step, Op::Step, Op::Sleep, Op::Event, Op::Child, Op::Undo];
        let mut ops = vec![Op::Step];
        ops.extend((0..2 + rng.below(4)).map(|_| pick(rng, &choices)));
        Self { payload, ops, fails: rng.chance(1, 4) }
    }

    /// Evaluates the program without a cluster or a journal. Returns its calls and its result.
    pub(super) fn evaluate(&self) -> (Vec<PlainCall>, u64) {
        let (mut calls, mut sum) = (Vec::new(), self.payload);
        for (index, &op) in self.ops.iter().enumerate() {
            let result = match op {
                Op::Step | Op::Event | Op::Child => result_for(sum),
                Op::Sleep | Op::Undo => 0,
            };
            calls.push(PlainCall { op, name: name_of(index), input: sum, result });
            sum = fold(sum, result);
        }
        (calls, sum)
    }
}

fn name_of(index: usize) -> String {
    format!("call{index}")
}

const fn result_for(input: u64) -> u64 {
    mix(!input)
}

const fn fold(sum: u64, result: u64) -> u64 {
    mix(sum.wrapping_add(1) ^ result)
}

/// A task that succeeds whatever happens to its workers.
pub(super) fn persistent_task(id: String, kind: &str, payload: u64) -> v1::TaskSpec {
    v1::TaskSpec { max_retries: Some(100), ..task(id, kind, payload) }
}

pub(super) fn register(handlers: Handlers, script: &Script) -> Result<Handlers, HandlerError> {
    let handlers = handlers.runner(FUNCTION, FunctionRunner(script.clone()))?;
    let handlers = script.register(handlers, CHILD, run_child)?;
    script.register(handlers, UNDO, run_undo)
}

async fn run_child(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    let _running = script.begin(&handle.assignment);
    script.work_briefly(&handle.assignment, CHILD).await?;
    Ok(result_for(number_in(&handle.assignment.payload)).to_string().into())
}

async fn run_undo(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    let _running = script.begin(&handle.assignment);
    script.books().features.durable.undone.insert(number_in(&handle.assignment.payload));
    script.work_briefly(&handle.assignment, UNDO).await.map(|()| Bytes::new())
}

struct FunctionRunner(Script);

/// Passes the answers to an attempt's journal writes to its task.
struct FunctionControl<C> {
    task: C,
    answers: mpsc::UnboundedSender<WriteResult>,
}

/// One attempt of a durable function.
struct Attempt {
    script: Script,
    assignment: Assignment,
    replay: Replay,
    log: AttemptLog,
    answers: mpsc::UnboundedReceiver<WriteResult>,
}

impl Runner for FunctionRunner {
    fn begin(&self, assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let (sender, answers) = mpsc::unbounded_channel();
        let journal = assignment.journal.clone().unwrap_or_default();
        let attempt = Attempt {
            script: self.0.clone(),
            assignment: (*assignment).clone(),
            replay: Replay::new(journal, assignment.accepts_held_entries),
            log: events.log().clone(),
            answers,
        };
        let task = start_function(assignment, events, |mut handle| async move {
            let _running = attempt.script.begin(&attempt.assignment);
            tokio::select! {
                biased;
                () = handle.stopped() => HandlerExit::failure("stopped", true),
                exit = attempt.run() => exit,
            }
        });
        RunnerStart::Running(Box::new(FunctionControl { task, answers: sender }))
    }

    fn is_durable(&self) -> bool {
        true
    }
}

impl<C: AttemptControl> AttemptControl for FunctionControl<C> {
    fn signal(&mut self, signal: HandlerSignal) {
        self.task.signal(signal);
    }

    fn written(&mut self, result: WriteResult) {
        let _attempt_has_ended = self.answers.send(result);
    }
}

impl Attempt {
    async fn run(mut self) -> HandlerExit {
        let program = Program::of(number_in(&self.assignment.payload));
        let exit = match self.run_calls(&program).await {
            Ok(_) if program.fails => HandlerExit::failure("declined", false),
            Ok(sum) => HandlerExit::success(sum.to_string().into()),
            Err(exit) => *exit,
        };
        let exit = self.replay.finish(exit);
        let mut books = self.script.books();
        books.record_verdict(s118_unchanged_code_never_diverges(&self.assignment, &exit));
        let id = self.assignment.task_id.clone();
        *books.features.durable.suspensions.entry(id).or_default() +=
            u16::from(exit.suspension.is_some());
        exit
    }

    async fn run_calls(&mut self, program: &Program) -> Result<u64, Box<HandlerExit>> {
        let mut sum = program.payload;
        for (index, op) in program.ops.iter().enumerate() {
            let name = name_of(index).into();
            let mut answer = self
                .call(match op {
                    Op::Step => Call::Step { name, input: StepInput::ANY },
                    Op::Sleep => Call::Sleep { name, ms: sum % 1_000 },
                    Op::Event => Call::Event { name, timeout_ms: None },
                    Op::Child => Call::Child { name, task: child_call(CHILD, sum) },
                    Op::Undo => Call::Undo { name, task: child_call(UNDO, sum) },
                })
                .await;
            if let Answer::RunStep(name) = &answer {
                answer = self.run_step(name, sum).await?;
            } else if *op == Op::Step && matches!(answer, Answer::Return(_)) {
                self.count_replayed_step();
            }
            sum = match answer {
                Answer::Return(entry) => fold(sum, number_in(&entry.value)),
                Answer::Halt(exit) => return Err(exit),
                other => panic!("{op:?} is answered {other:?}"),
            };
        }
        Ok(sum)
    }

    async fn run_step(&mut self, name: &str, input: u64) -> Result<Answer, Box<HandlerExit>> {
        {
            let mut books = self.script.books();
            let verdict = s118_recorded_step_never_runs_again(&books, &self.assignment, name);
            books.record_verdict(verdict);
        }
        let worked = self.script.work_briefly(&self.assignment, name).await;
        worked.map_err(|error| Box::new(error.into()))?;
        let value = result_for(input).to_string().into();
        Ok(self.call(Call::EndStep { failed: false, value }).await)
    }

    /// Makes a call, and commits its writes.
    async fn call(&mut self, call: Call) -> Answer {
        let mut answer = self.replay.call(call);
        while let Answer::Write(changes) = answer {
            self.log.write_journal(changes).await;
            answer = match self.answers.recv().await {
                Some(result) => self.replay.written(result),
                None => Answer::Halt(Box::new(HandlerExit::failure("stopped", true))),
            };
        }
        answer
    }

    fn count_replayed_step(&self) {
        let mut books = self.script.books();
        let waits = books.features.durable.suspensions.get(&self.assignment.task_id);
        let follows_failure = self.assignment.attempt > 1 + waits.copied().unwrap_or(0);
        books.seen.hit(match follows_failure {
            true => coverage::STEP_REPLAYED_AFTER_FAILURE,
            false => coverage::STEP_REPLAYED_AFTER_WAIT,
        });
    }
}

/// A worker sends a child's `TaskSpec` as protobuf bytes. This one has the type `kind` and the
/// priority, retries and backoff of [`persistent_task`].
fn child_call(kind: &str, payload: u64) -> ChildCall {
    // The tags of the fields 3, 6, 17, 19 and 20.
    let spec: [&[u8]; 6] = [
        &[0x1a, kind.len() as u8],
        kind.as_bytes(),
        &[0x30, 9],
        &[0x88, 0x01, 100],
        &[0x98, 0x01, 100],
        &[0xa0, 0x01, 100],
    ];
    ChildCall::new(spec.concat().into(), kind.into(), payload.to_string().into())
}

/// S118: an attempt runs no step that the log has recorded. A closed attempt is exempt, because a
/// later one may have recorded the step while its worker was paused.
fn s118_recorded_step_never_runs_again(books: &Monitor, given: &Assignment, step: &str) -> Verdict {
    let ledger = books.chain.ledger();
    let open = ledger.attempt(given.token).filter(|attempt| attempt.outcome.is_none());
    let entry = open.and_then(|attempt| ledger.record(attempt.serial)?.recorded(step));
    let is_recorded = entry.is_some_and(|entry| entry.state != EntryState::Pending);
    hold!("S118", !is_recorded, "token {} of {} repeats {entry:?}", given.token, given.task_id);
    Ok(())
}

fn s118_unchanged_code_never_diverges(given: &Assignment, exit: &HandlerExit) -> Verdict {
    let has_diverged = exit.suspension == Some(Suspension::Diverged);
    hold!("S118", !has_diverged, "token {} of {}: {}", given.token, given.task_id, exit.error);
    Ok(())
}
