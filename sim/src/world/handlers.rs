//! Scripted task handlers. They take time, fail, hang, ignore signals, and have a side effect that
//! S11 checks.

use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::{Assignment, Pipe, Progress};
use dtask_core::id::Token;
use dtask_core::limits;
use dtask_core::rng::mix;
use dtask_core::spec::defaults;
use dtask_core::worker::{HandlerExit, HandlerSignal, Input};

use super::World;
use super::config::{around, log_uniform};
use super::event::{ProcessRef, SimEvent};
use super::idle_period::{FILL, FILL_MICROS};
use super::output::ReaderKind;
use super::steering::FollowUpCause;
use super::trace::Probe;
use crate::check::effects::RunKey;

/// The script of one running handler.
#[derive(Clone, Debug)]
pub struct HandlerRun {
    pub key: RunKey,
    /// How it ends unless it is killed.
    pub ending: HandlerExit,
    /// It runs until it is killed.
    pub hangs: bool,
    /// It ignores SIGTERM, so only SIGKILL stops it.
    pub ignores_term: bool,
    /// Its duration, in microseconds.
    pub length: u64,
    /// A client reads its output.
    pub reader: Option<ReaderKind>,
    /// The size to which it pads its last checkpoint.
    pub checkpoint_bytes: usize,
}

/// The stages of a handler, which `Event::HandlerDue` carries.
const STARTED: u32 = 0;
const EFFECT: u32 = 1;
pub(super) const END: u32 = 2;
pub(super) const KILLED: u32 = 3;
const PRINT: u32 = 4;
/// The body of a durable function's step has run.
pub(super) const STEP: u32 = 5;

/// The result of the attempt `token`, if it succeeds.
pub(super) fn result_of(token: Token) -> Bytes {
    format!("done {token}").into()
}

impl World {
    pub(super) fn handler_start(&mut self, who: usize, assignment: &Assignment) {
        let (at, healed) = (self.at, self.healed);
        let token = assignment.token;
        let key = (assignment.task_id.clone(), assignment.run.0);
        let numbers = [token.0, u64::from(assignment.run.0), u64::from(assignment.attempt)];
        self.trace.push(super::trace::TraceLine {
            at,
            who: 101 + who as u32,
            kind: "handler starts",
            numbers,
        });
        let instance = self.workers[who].config.instance;
        if let Err(violation) = self.check_handler_start(instance, assignment) {
            self.violate(violation);
            return;
        }
        let is_free = self.script.is_none();
        let reader = is_free.then(|| self.draw_reader(who, token, &assignment.task_id)).flatten();
        let tests_limits = is_free && self.has_large_reports();
        let polls = self.config.mix.is_dense && token.0.is_multiple_of(4);
        let config = &self.config;
        let host = &mut self.workers[who];
        let rng = &mut host.rng;
        let most =
            if healed { config.load.handler_max.min(20_000) } else { config.load.handler_max };
        let most = if assignment.journal.is_some() { most.min(400_000) } else { most };
        let length = log_uniform(rng, 1_000, most.max(1_000));
        let length = if assignment.payload == FILL { FILL_MICROS } else { length };
        let fails = !healed && rng.chance(config.worker.fail_permille, 1_000);
        // A hook has the default timeout, which is longer than a seed.
        let may_hang = !healed && assignment.run_timeout_ms < defaults::RUN_TIMEOUT_MS;
        let hangs = may_hang && rng.chance(config.worker.hang_permille, 1_000);
        let mut ending = if fails {
            let exit_code = Some(1 + rng.below(3) as i32);
            let again_after = polls.then(|| Duration::from_micros(length));
            let retry_after = (token.0 % 4 == 1).then(|| Duration::from_micros(length * 10));
            HandlerExit {
                exit_code,
                again_after,
                retry_after,
                retry_exactly: token.0 % 8 == 1,
                error_class: super::errors::class_of(token),
                output: if polls { result_of(token) } else { Bytes::new() },
                ..HandlerExit::failure(super::errors::error_of(token).1, rng.chance(7, 8))
            }
        } else {
            HandlerExit {
                conclusive: token.0.is_multiple_of(5),
                exit_code: token.0.is_multiple_of(2).then_some(0),
                error: if token.0.is_multiple_of(11) { "a warning".into() } else { "".into() },
                ..HandlerExit::success(result_of(token))
            }
        };
        if !fails && assignment.journal.is_none() {
            ending = super::durable::program::plain_exit(&assignment.payload).unwrap_or(ending);
        }
        let mut checkpoint_bytes = 0;
        match tests_limits.then(|| rng.below(64)) {
            Some(0) => ending.output = vec![0; limits::RESULT_BYTES_MAX + 1].into(),
            // The limit falls inside a character.
            Some(1) => ending.error = "€".repeat(limits::ERROR_BYTES_MAX / 3 + 1).into(),
            Some(2) => checkpoint_bytes = limits::SAVED_BYTES_MAX,
            Some(3) => checkpoint_bytes = limits::SAVED_BYTES_MAX + 1,
            _ => {}
        }
        let ignores_term = rng.chance(1, 4);
        let mut run =
            HandlerRun { key, ending, hangs, ignores_term, length, reader, checkpoint_bytes };
        if let Some(script) = &mut self.script {
            run = script.handler(run, assignment, config.epoch + at as i64);
        }
        host.handlers.insert(token, run);
        let life = ProcessRef { who, incarnation: host.incarnation };
        let slow = rng.below(2_000);
        self.agenda.push(at + 1 + slow, SimEvent::HandlerDue(life, token, STARTED));
        let until_end = if token.0.is_multiple_of(4) { 0 } else { slow + length };
        self.steer_at_task(&assignment.task_id, FollowUpCause::Attempt, until_end);
        self.start_function(assignment);
    }

    /// Whether handlers now and then produce as much as the size limits allow, or more.
    pub(super) fn has_large_reports(&self) -> bool {
        self.config.mix.is_dense && !self.healed && mix(self.config.seed).is_multiple_of(4)
    }

    /// Makes some handlers save a checkpoint or report their progress.
    fn send_updates(&mut self, who: usize, token: Token, percent: u32, padding: usize) {
        if !self.config.mix.is_dense {
            return;
        }
        if token.0.is_multiple_of(3) || padding > 0 {
            let mut data = format!("{token} at {percent}%").into_bytes();
            data.resize(padding.max(data.len()), b' ');
            self.handler_input(who, Input::Saved { token, data: data.into() });
        }
        if token.0 % 7 < 2 {
            let progress = Progress::new(percent, &format!("{token} is working"));
            self.handler_input(who, Input::Progress { token, progress: progress.clone() });
            if token.0.is_multiple_of(7) {
                let progress = progress.with_data(&format!("[{percent}]"));
                self.handler_input(who, Input::Progress { token, progress });
            }
        }
    }

    pub(super) fn handler_due(&mut self, who: usize, token: Token, stage: u32) {
        let life = ProcessRef { who, incarnation: self.workers[who].incarnation };
        let Some(run) = self.workers[who].handlers.get(&token).cloned() else { return };
        let at = self.at;
        match stage {
            STARTED => {
                self.agenda.push(at + run.length / 2, SimEvent::HandlerDue(life, token, EFFECT));
                // The client of such an attempt has gone, and never reads its output.
                let is_deserted =
                    token.0 % 32 == 17 && run.reader.is_none() && self.has_large_reports();
                if run.reader == Some(ReaderKind::Attached) || is_deserted {
                    self.handler_input(who, Input::Attached { token });
                }
                self.handler_input(who, Input::Started { token });
                if run.reader.is_some() {
                    self.agenda.push(at + run.length / 9, SimEvent::HandlerDue(life, token, PRINT));
                } else if token.0 % 8 == 1 {
                    let data = format!("{token} starts\n").into();
                    self.handler_input(who, Input::Output { token, pipe: Pipe::Stdout, data });
                }
                if token.0.is_multiple_of(2) {
                    self.send_updates(who, token, 0, 0);
                }
            }
            PRINT => {
                if let Some(written) = self.output_written(token) {
                    self.handler_input(who, written);
                    self.agenda
                        .push(at + 1 + run.length / 9, SimEvent::HandlerDue(life, token, PRINT));
                }
            }
            EFFECT => {
                if !self.outside.effect(&run.key, token) {
                    self.fail("S11", format!("{token} has an effect after a newer one had"));
                }
                self.send_updates(who, token, 50, run.checkpoint_bytes);
                if !run.hangs && self.functions.is_running(token) {
                    self.run_function(who, token, None);
                } else if !run.hangs {
                    self.agenda.push(at + run.length / 2, SimEvent::HandlerDue(life, token, END));
                }
            }
            STEP => self.end_step(who, token),
            _ => {
                self.workers[who].handlers.remove(&token);
                self.outside.ended(&run.key, token);
                self.outputs.over(token, stage == END);
                let exit = if stage == KILLED {
                    HandlerExit { exit_code: Some(-9), ..HandlerExit::failure("killed", true) }
                } else {
                    run.ending
                };
                let exit = self.end_function(token, exit, stage == END);
                self.note(101 + who as u32, "handler ends", [token.0, u64::from(stage), 0]);
                self.handler_input(who, Input::Finished { token, exit });
            }
        }
    }

    /// Passes a handler's input to its worker. A frozen worker receives it when it resumes.
    pub(super) fn handler_input(&mut self, who: usize, input: Input) {
        let at = self.at;
        let host = &mut self.workers[who];
        if host.paused_until > at {
            let life = ProcessRef { who, incarnation: host.incarnation };
            host.backlog.push(SimEvent::HandlerInput(life, Box::new(input)));
        } else {
            self.worker_feed(who, input);
        }
    }

    pub(super) fn handler_signal(&mut self, who: usize, token: Token, signal: HandlerSignal) {
        let life = ProcessRef { who, incarnation: self.workers[who].incarnation };
        self.note(101 + who as u32, "signals handler", [token.0, signal as u64, 0]);
        let host = &mut self.workers[who];
        self.outputs.cut(token);
        let Some(run) = host.handlers.get(&token) else { return };
        let wait = match signal {
            HandlerSignal::Term if run.ignores_term => return,
            HandlerSignal::Term if self.script.is_some() => 1,
            HandlerSignal::Term => 1_000 + around(&mut host.rng, 300_000),
            HandlerSignal::Kill => 1 + host.rng.below(2_000),
        };
        self.probes.hit(Probe::HandlerKilled);
        self.agenda.push(self.at + wait, SimEvent::HandlerDue(life, token, KILLED));
    }
}
