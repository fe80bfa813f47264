//! The handlers of durable tasks. Each runs its task's program through the real `Replay`, and every
//! step that it executes and every result that it returns is compared with the oracle (S118).

mod oracle;
pub(super) mod program;

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::frame::Assignment;
use dtask_core::id::Token;
use dtask_core::journal::{EntryKind, JournalEntry, Suspension, WriteResult};
use dtask_core::rng::Rng;
use dtask_core::worker::flow::{Answer, Call, Replay};
use dtask_core::worker::{HandlerExit, Input};

use self::oracle::Next;
use self::program::{Code, Program, Stop};
use super::World;
use super::config::{Config, log_uniform};
use super::event::{ProcessRef, SimEvent};
use super::handlers::{END, STEP, result_of};
use super::names::pick;
use super::trace::Probe;
use crate::check::{Verdict, hold};

/// The durable functions that are running on any worker.
pub(super) struct Functions {
    rng: Rng,
    /// Attempts that start before this time run the old code.
    deployed_at: u64,
    /// The serials of the runs that have had such an attempt.
    old_runs: BTreeSet<u64>,
    running: BTreeMap<Token, Function>,
}

/// One attempt. Its program cannot be paused, so it is run again with the answers so far.
struct Function {
    /// The serial of its run.
    run: u64,
    program: Program,
    replay: Replay,
    answers: Vec<Answer>,
}

impl Functions {
    pub(super) fn draw(mut rng: Rng, config: &Config) -> Self {
        let deployed_at = rng.below(config.safety_micros);
        Self { rng, deployed_at, old_runs: BTreeSet::new(), running: BTreeMap::new() }
    }

    pub(super) fn is_running(&self, token: Token) -> bool {
        self.running.contains_key(&token)
    }
}

impl Function {
    /// The program's next call, or else how it has ended.
    fn next_call(&self) -> Result<Call, Result<u64, Stop>> {
        let (mut answers, mut next) = (self.answers.iter().cloned(), None);
        let end = self.program.run(&mut |call| {
            let answer = answers.next();
            next = answer.is_none().then_some(call);
            answer
        });
        next.ok_or(end)
    }
}

impl World {
    /// Prepares the function of an attempt, if that is durable.
    pub(super) fn start_function(
        &mut self,
        Assignment { token, payload, journal, .. }: &Assignment,
    ) {
        let (Some(journal), Some(attempt)) = (journal, self.chain.ledger().attempt(*token)) else {
            return;
        };
        let (functions, run) = (&mut self.functions, attempt.serial);
        // With an empty journal, any code is right, and the run would diverge after the rollback.
        let has_entries = journal.iter().any(|entry| entry.kind != EntryKind::Change);
        let code = if has_entries && !self.healed && functions.rng.chance(1, 12) {
            Code::Broken
        } else if self.at < functions.deployed_at {
            functions.old_runs.insert(run);
            Code::Old
        } else {
            Code::New
        };
        let (program, replay) = (Program::of(payload, code), Replay::new(journal.clone()));
        functions.running.insert(*token, Function { run, program, replay, answers: Vec::new() });
    }

    /// Runs a function until it waits for a step's body or a write, or ends. `answer` is that of
    /// its latest call.
    pub(super) fn run_function(&mut self, who: usize, token: Token, answer: Option<Answer>) {
        if let Err(violation) = self.continue_function(who, token, answer) {
            self.violate(violation);
        }
    }

    fn continue_function(
        &mut self,
        who: usize,
        token: Token,
        mut given: Option<Answer>,
    ) -> Verdict {
        loop {
            let Some(function) = self.functions.running.get_mut(&token) else { return Ok(()) };
            let answer = match given.take().ok_or_else(|| function.next_call()) {
                Ok(answer) => answer,
                Err(Ok(call)) => {
                    let enters_loop = matches!(call, Call::Loop(_));
                    let answer = function.replay.call(call);
                    if enters_loop && matches!(answer, Answer::Iterate { state: Some(_), .. }) {
                        self.probes.hit(Probe::LoopContinued);
                    }
                    answer
                }
                Err(Err(end)) => return self.on_function_end(who, token, end),
            };
            let is_broken = function.program.code == Code::Broken;
            let acts = matches!(answer, Answer::RunStep(_) | Answer::Write(_));
            hold!("S118", !(is_broken && acts), "the changed code of {token} is told {answer:?}");
            match answer {
                Answer::Started(_) | Answer::ReturnAll(_) => return Ok(()),
                Answer::Write(changes) => {
                    self.steer_at_wait(token, &changes.entries);
                    self.handler_input(who, Input::Write { token, changes });
                    return Ok(());
                }
                Answer::Halt(_) => {
                    self.end_handler(who, token, HandlerExit::failure("halted", true));
                    return Ok(());
                }
                Answer::RunStep(_) => {
                    function.answers.push(answer);
                    self.schedule_stage(who, token, STEP);
                    return Ok(());
                }
                Answer::Changed(false) if !is_broken => self.probes.hit(Probe::OldBranchKept),
                Answer::Return(_) | Answer::Iterate { .. } | Answer::Changed(_) | Answer::Left => {}
            }
            function.answers.push(answer);
        }
    }

    /// The body of a step has had its effect, and returns or fails with a retryable error.
    pub(super) fn end_step(&mut self, who: usize, token: Token) {
        let Some(function) = self.functions.running.get(&token) else { return };
        let (Some(Answer::RunStep(name)), Ok(Call::EndStep { failed, value })) =
            (function.answers.last(), function.next_call())
        else {
            return;
        };
        let step = Next::Step(oracle::step_entry(name, failed, value.clone()));
        if let Err(violation) = self.s118_function_follows_the_oracle(function, &step) {
            return self.violate(violation);
        }
        if !self.healed && self.functions.rng.chance(self.config.worker.fail_permille, 2_000) {
            let error = super::errors::error_of(token).1;
            return self.end_handler(who, token, HandlerExit::failure(error, true));
        }
        let function = self.functions.running.get_mut(&token);
        let answer = function.map(|it| it.replay.call(Call::EndStep { failed, value }));
        self.run_function(who, token, answer);
    }

    pub(super) fn on_written(&mut self, who: usize, token: Token, result: WriteResult) {
        let answer = self.functions.running.get_mut(&token).map(|it| it.replay.written(result));
        self.run_function(who, token, answer);
    }

    fn on_function_end(&mut self, who: usize, token: Token, end: Result<u64, Stop>) -> Verdict {
        let function = &self.functions.running[&token];
        if function.program.code != Code::Broken {
            self.s118_function_follows_the_oracle(function, &Next::End(end))?;
            self.probes.hit(Probe::FunctionEnded);
        }
        let exit = match end {
            Ok(_) => HandlerExit::success(result_of(token)),
            Err(_) => HandlerExit::failure("an error was not caught", false),
        };
        self.end_handler(who, token, exit);
        Ok(())
    }

    /// S118: a function does next what a straight run of its program does after the recorded
    /// entries. So a recorded step never runs again, none is left out, and the results are the same.
    fn s118_function_follows_the_oracle(&self, function: &Function, done: &Next) -> Verdict {
        let Function { run: serial, program, .. } = function;
        let Some(run) = self.chain.ledger().record(*serial) else { return Ok(()) };
        let due = oracle::next(program, run, self.functions.old_runs.contains(serial));
        hold!("S118", *done == due, "{done:?} instead of {due:?}, in {program:?} of {run:?}");
        Ok(())
    }

    /// How an attempt ends whose handler has exited. S118: unless it was killed, it diverges exactly
    /// if its code is broken.
    pub(super) fn end_function(
        &mut self,
        token: Token,
        exit: HandlerExit,
        is_own: bool,
    ) -> HandlerExit {
        let Some(Function { program, replay, .. }) = self.functions.running.remove(&token) else {
            return exit;
        };
        let exit = replay.finish(exit);
        let has_diverged = exit.suspension == Some(Suspension::Diverged);
        if is_own && has_diverged != (program.code == Code::Broken) {
            self.fail("S118", format!("token {token} ends as {exit:?} in {program:?}"));
        }
        exit
    }

    /// Often sends an event while a new wait is being committed, during it, or as it times out.
    fn steer_at_wait(&mut self, token: Token, entries: &[JournalEntry]) {
        let Functions { rng, running, .. } = &mut self.functions;
        let Some(wait) = entries.iter().find(|entry| entry.kind == EntryKind::Event) else {
            return;
        };
        let timeout = wait.after_ms.unwrap_or(5_000) * 1_000;
        let during = rng.below(timeout);
        if let Some(delay) = pick(rng, &[None, Some(0), Some(during), Some(timeout)]) {
            let id = self.chain.ledger().id_of(running[&token].run);
            self.steer_event(&id, delay);
        }
    }

    fn end_handler(&mut self, who: usize, token: Token, exit: HandlerExit) {
        self.workers[who].handlers.entry(token).and_modify(|run| run.ending = exit);
        self.schedule_stage(who, token, END);
    }

    fn schedule_stage(&mut self, who: usize, token: Token, stage: u32) {
        let host = &self.workers[who];
        let most = host.handlers.get(&token).map_or(1_000, |run| run.length);
        let at = self.at + log_uniform(&mut self.functions.rng, 100, most);
        let life = ProcessRef { who, incarnation: host.incarnation };
        self.agenda.push(at, SimEvent::HandlerDue(life, token, stage));
    }
}
