//! The handlers of durable tasks. Each runs its task's program through the real `Replay`, and every
//! step that it executes and every result that it returns is compared with the oracle (S118).

mod oracle;
pub(super) mod program;
mod retries;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::id::Token;
use dtask_core::rng::Rng;
use dtask_core::spec::durable::{
    EntryKind, EntryState, Fingerprint, JournalEntry, Suspension, WriteResult,
};
use dtask_core::worker::durable::{Answer, Call, Replay};
use dtask_core::worker::{HandlerExit, Input};

use self::oracle::{Next, Outcome};
use self::program::{Code, Program, Stop, child_result};
use super::World;
use super::config::{Config, log_uniform};
use super::event::{ProcessRef, SimEvent};
use super::handlers::{END, STEP, result_of};
use super::names::pick;
use super::operations::Operation;
use super::trace::Probe;
use crate::check::ledger::{FinalStatus, LedgerRecord};
use crate::check::{Verdict, hold};

/// The durable functions that are running on any worker.
pub(super) struct Functions {
    rng: Rng,
    /// Attempts that start before this time run the old code.
    deployed_at: u64,
    /// The serials of the runs that have had such an attempt. A retry that reuses a journal counts as
    /// the first run with that journal, here and in `payloads`.
    old_runs: BTreeSet<u64>,
    /// The payload that stands for each run's program. An edit would otherwise make a retry diverge.
    payloads: BTreeMap<u64, Bytes>,
    /// What each retry repeats, by the repeated run and the hash of the reused entries.
    retries: BTreeMap<(u64, u64), retries::Repeated>,
    running: BTreeMap<Token, Function>,
}

/// One attempt. Its program cannot be paused, so it is run again with the answers so far.
struct Function {
    /// The serial of its run.
    run: u64,
    program: Program,
    replay: Replay,
    answers: Vec<Answer>,
    /// The answer to its latest write has asked it to end.
    should_yield: bool,
    /// Its write in flight records the start of a step and no result, so it must not yield.
    is_starting: bool,
    /// It holds results back and records every start, as the Rust SDK does.
    holds_results: bool,
    /// It has passed a guard since it last started a step.
    holds_guard: bool,
    /// Its write in flight answers no call.
    is_flushing: bool,
}

impl Functions {
    pub(super) fn draw(mut rng: Rng, config: &Config) -> Self {
        let deployed_at = rng.below(config.safety_micros);
        let (old_runs, payloads, retries, running) = Default::default();
        Self { rng, deployed_at, old_runs, payloads, retries, running }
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

/// S118: a function learns the true id of a child that it starts. S125: a step has the key of an
/// earlier run exactly if its journal has one for its input.
fn s118_identities_are_true(function: &Function, run: &LedgerRecord, answer: &Answer) -> Verdict {
    let replay = &function.replay;
    match answer {
        Answer::Started(name) => {
            let number = run.recorded(name).map_or(0, |it| it.identity.child_number);
            let id = replay.child_id(&run.id, name);
            let is_right =
                id.as_ref().map_or(number == 0, |it| it.ends_with(&format!(".{number}")));
            hold!("S118", is_right, "the child {name} has the id {id:?} in {run:?}");
        }
        Answer::RunStep(name) => {
            let kept = run.recorded(&format!("{name}#key")).filter(|kept| {
                let Ok(Call::Step { input, .. }) = function.next_call() else { return false };
                let both = [input.fingerprint(), kept.identity.fingerprint];
                both[0] == both[1] || both.contains(&Fingerprint::NONE)
            });
            let kept = kept.map(|it| it.value.clone());
            let found = replay.kept_key_run().map(|it| Bytes::from(it.to_string()));
            hold!("S125", found == kept, "the step {name} has the key of {found:?} in {run:?}");
        }
        _ => {}
    }
    Ok(())
}

impl World {
    /// Prepares the function of an attempt, if that is durable.
    pub(super) fn start_function(
        &mut self,
        Assignment { token, task_id, payload, journal, accepts_held_entries, .. }: &Assignment,
    ) {
        let (Some(journal), Some(attempt)) = (journal, self.chain.ledger().attempt(*token)) else {
            return;
        };
        let (functions, run) = (&mut self.functions, attempt.serial);
        let origin = self.chain.ledger().record(run).and_then(|run| run.origin()).unwrap_or(run);
        if journal.iter().any(|entry| entry.state == EntryState::Reset) {
            self.probes.hit(Probe::ChildReset);
        }
        // With an empty journal, any code is right, and the run would diverge after the rollback.
        let has_entries = journal
            .iter()
            .any(|it| it.kind != EntryKind::Change || it.name.starts_with("#started"));
        let code = if has_entries && !self.healed && functions.rng.chance(1, 12) {
            Code::Broken
        } else if self.at < functions.deployed_at {
            functions.old_runs.insert(origin);
            Code::Old
        } else {
            Code::New
        };
        let payload = functions.payloads.entry(origin).or_insert_with(|| payload.clone());
        let program = Program::of(task_id, payload, code, self.config.names);
        let replay = Replay::new(journal.clone(), *accepts_held_entries);
        functions.running.insert(
            *token,
            Function {
                run,
                program,
                replay,
                answers: Vec::new(),
                should_yield: false,
                is_starting: false,
                holds_results: functions.rng.chance(1, 2),
                holds_guard: false,
                is_flushing: false,
            },
        );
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
            // A held result is written when the function ends, or waits for something else.
            if given.is_none()
                && (function.next_call().is_err() || self.functions.rng.chance(1, 8))
                && let Some(changes) = function.replay.flush()
            {
                function.is_flushing = true;
                self.handler_input(who, Input::Write { token, changes });
                return Ok(());
            }
            let answer = match given.take().ok_or_else(|| function.next_call()) {
                Ok(answer) => answer,
                Err(Ok(call)) => {
                    let enters_loop = matches!(call, Call::Loop { .. });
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
            let starts = matches!(answer, Answer::RunStep(_))
                || matches!(&answer, Answer::Write(it) if it.entries.iter().any(|it| it.kind == EntryKind::Child));
            hold!(
                "S118",
                !(function.should_yield && starts),
                "{token} does not yield before {answer:?}"
            );
            if let Some(run) = self.chain.ledger().record(function.run) {
                s118_identities_are_true(function, run, &answer)?;
            }
            match answer {
                Answer::Write(mut changes) => {
                    // The Python and TypeScript workers record the class of a step's error.
                    for entry in
                        changes.entries.iter_mut().filter(|it| it.state == EntryState::Failed)
                    {
                        entry.error_class = format!("shop.Step{token}").into();
                    }
                    let run = function.run;
                    self.steer_at_wait(token, &changes.entries);
                    if !changes.tasks.is_empty() {
                        self.steer_at_family(run);
                    }
                    self.handler_input(who, Input::Write { token, changes });
                    return Ok(());
                }
                Answer::Halt(_) => {
                    self.end_handler(who, token, HandlerExit::failure("halted", true));
                    return Ok(());
                }
                Answer::RunStep(_) => {
                    // A worker records the start only of a step that may use its idempotency key.
                    let must = std::mem::take(&mut function.holds_guard) || function.holds_results;
                    if (must || self.functions.rng.chance(2, 3))
                        && let Some(changes) = function.replay.record_start()
                    {
                        function.is_starting = changes.entries[0].kind == EntryKind::Change;
                        if changes.entries.len() > 1 {
                            self.probes.hit(Probe::StartFollowedHeldEntry);
                        }
                        self.handler_input(who, Input::Write { token, changes });
                        return Ok(());
                    }
                    function.answers.push(answer);
                    self.schedule_stage(who, token, STEP);
                    return Ok(());
                }
                Answer::Nothing if std::mem::take(&mut function.is_flushing) => continue,
                Answer::Changed(true) => function.holds_guard = true,
                Answer::Changed(false) if !is_broken => self.probes.hit(Probe::OldBranchKept),
                Answer::Return(_)
                | Answer::Iterate { .. }
                | Answer::Changed(_)
                | Answer::Nothing
                | Answer::Started(_)
                | Answer::ReturnAll(_) => {}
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
            let after_ms = pick(&mut self.functions.rng, &[None, None, Some(0), Some(300)]);
            if let Some((after_ms, function)) = after_ms.zip(self.functions.running.get_mut(&token))
            {
                function.answers.pop();
                let answer = function.replay.call(Call::RetryStep { after_ms });
                return self.run_function(who, token, Some(answer));
            }
            let error = super::errors::error_of(token).1;
            return self.end_handler(who, token, HandlerExit::failure(error, true));
        }
        let function = self.functions.running.get_mut(&token);
        let answer = function.map(|it| match it.holds_results && !failed {
            true => it.replay.call(Call::HoldResult(value)),
            false => it.replay.call(Call::EndStep { failed, value }),
        });
        self.run_function(who, token, answer);
    }

    pub(super) fn on_written(&mut self, who: usize, token: Token, result: WriteResult) {
        let answer = self.functions.running.get_mut(&token).map(|function| {
            function.should_yield = !std::mem::take(&mut function.is_starting)
                && result.as_ref().is_ok_and(|it| it.should_yield);
            function.replay.written(result)
        });
        self.run_function(who, token, answer);
    }

    fn on_function_end(&mut self, who: usize, token: Token, end: Result<u64, Stop>) -> Verdict {
        let function = &self.functions.running[&token];
        if function.program.code != Code::Broken {
            self.s118_function_follows_the_oracle(function, &Next::End(end))?;
            self.probes.hit(Probe::FunctionEnded);
        }
        let exit = match end {
            Ok(sum) if function.program.is_child() => HandlerExit::success(child_result(sum)),
            Ok(_) => HandlerExit::success(result_of(token)),
            Err(_) => HandlerExit::failure("an error was not caught", false),
        };
        let run = function.run;
        self.steer_at_family(run);
        self.steer_retry(run);
        self.end_handler(who, token, exit);
        Ok(())
    }

    /// S118: a function does next what a straight run of its program does after the recorded
    /// entries. So a recorded step never runs again, none is left out, and the results are the same.
    fn s118_function_follows_the_oracle(&self, function: &Function, done: &Next) -> Verdict {
        let Function { run, program, .. } = function;
        let Some(Outcome { next: due, .. }) = oracle::run(self, *run, program) else {
            return Ok(());
        };
        let run = self.chain.ledger().record(*run);
        hold!("S118", *done == due, "{done:?} instead of {due:?}, in {program:?} of {run:?}");
        Ok(())
    }

    /// S123: a run that has not succeeded has run the undos of a straight run, newest first.
    pub(super) fn s123_compensations_follow_the_oracle(
        &mut self,
        serial: u64,
        end: FinalStatus,
    ) -> Verdict {
        let ledger = self.chain.ledger();
        let Some(run) = ledger.record(serial) else { return Ok(()) };
        let payload = &self.functions.payloads[&run.origin().unwrap_or(serial)];
        let program = Program::of(&run.id, payload, Code::New, self.config.names);
        let is_success = end == FinalStatus::Succeeded;
        let due = oracle::run(self, serial, &program).filter(|_| !is_success);
        let due = due.map(|it| it.undos).unwrap_or_default();
        let done = run.compensations().iter().rev();
        let done = done
            .filter_map(|(name, task)| Some((name.clone(), ledger.record(*task)?.payload_hash)));
        let done = Vec::from_iter(done);
        hold!("S123", done == due, "{done:?} instead of {due:?}, in {program:?} of {run:?}");
        let last = run.compensations().last().map(|(_, task)| *task);
        if is_success {
            self.probes.hit(Probe::SuccessAwaitedChildren);
        } else if done.len() > 1 {
            self.probes.hit(Probe::CompensationsMatched);
            last.into_iter().for_each(|task| self.steer_retry(task));
        }
        self.steer_retry(serial);
        Ok(())
    }

    /// How an attempt ends whose handler has exited. S118: unless it was killed, it diverges exactly
    /// if its code is broken. S125: that includes a retry.
    pub(super) fn end_function(
        &mut self,
        token: Token,
        exit: HandlerExit,
        is_own: bool,
    ) -> HandlerExit {
        let Some(Function { run, program, replay, .. }) = self.functions.running.remove(&token)
        else {
            return exit;
        };
        let exit = replay.finish(exit);
        let has_diverged = exit.suspension == Some(Suspension::Diverged);
        if is_own && has_diverged != (program.code == Code::Broken) {
            let run = self.chain.ledger().record(run);
            let id = if run.and_then(|run| run.origin()).is_some() { "S125" } else { "S118" };
            self.fail(id, format!("token {token} ends as {exit:?} in {program:?} of {run:?}"));
        }
        exit
    }

    /// Often sends an event while a new wait is being committed, during it, or as it times out.
    fn steer_at_wait(&mut self, token: Token, entries: &[JournalEntry]) {
        let Functions { rng, running, .. } = &mut self.functions;
        let id = self.chain.ledger().id_of(running[&token].run);
        let timeout = entries.iter().find_map(|entry| entry.after_ms).unwrap_or(5_000) * 1_000;
        let during = rng.below(timeout);
        let delay = pick(rng, &[None, Some(0), Some(during), Some(timeout)]);
        if let Some(delay) = delay.filter(|_| entries.iter().any(|it| it.kind == EntryKind::Event))
        {
            self.steer(&id, Operation::Event, delay);
        }
    }

    /// Sometimes aims a request at a durable run with children or undos, or at one of its children.
    fn steer_at_family(&mut self, run: u64) {
        let (rng, ledger) = (&mut self.functions.rng, self.chain.ledger());
        let Some(record) = ledger.record(run).filter(|_| rng.chance(1, 3)) else { return };
        let child = record.awaited_tasks().last().filter(|_| rng.chance(1, 2));
        let operations = [
            Operation::Cancel,
            Operation::Cancel,
            Operation::Cancel,
            Operation::Delete,
            Operation::Trigger,
            Operation::Get,
        ];
        let (operation, delay) = (pick(rng, &operations), log_uniform(rng, 1_000, 2_000_000));
        self.steer(&ledger.id_of(child.unwrap_or(run)), operation, delay);
    }

    /// Retries a run that is about to finish, which succeeds if history has its end by then.
    fn steer_retry(&mut self, run: u64) {
        let delay = self.functions.rng.range(100_000, 4_000_000);
        self.steer(&self.chain.ledger().id_of(run), Operation::Retry, delay);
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
