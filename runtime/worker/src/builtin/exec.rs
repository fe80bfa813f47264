//! The handler for the task type `exec`, whose payload is a command line.

use dtask_client::api::exec::{EXAMPLE, parse};
use dtask_core::frame::Assignment;
use dtask_core::id::RunNumber;
use dtask_core::worker::HandlerExit;

use super::durable::Flow;
use super::environment::{task_env, trace_env};
use super::outcome::StdoutUse;
use super::process::{ProcessSettings, ProcessSpec};
use super::secrets::{SecretMask, Secrets};
use crate::runner::{AttemptEvents, Runner, RunnerStart};

#[derive(Debug)]
pub(super) struct ExecRunner {
    processes: ProcessSettings,
    secrets: Secrets,
}

impl ExecRunner {
    pub(super) const fn new(processes: ProcessSettings, secrets: Secrets) -> Self {
        Self { processes, secrets }
    }
}

impl Runner for ExecRunner {
    fn is_durable(&self) -> bool {
        true
    }

    fn begin(&self, mut assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let payload = match parse(&assignment.payload) {
            Ok(payload) => payload,
            // Not retryable, because every attempt gets the same payload.
            Err(wrong) => {
                events.discard();
                let text = format!("invalid payload for an exec task: {wrong}; expected {EXAMPLE}");
                return RunnerStart::Ended(HandlerExit::failure(text, false));
            }
        };
        let values = payload.secret_env.values().map(|name| self.secrets.resolve(name));
        let values = match values.collect::<Result<Vec<_>, _>>() {
            Ok(values) => values,
            Err(unavailable) => {
                events.discard();
                return RunnerStart::Ended(unavailable.into());
            }
        };
        let mask = SecretMask::new(&values, &[]);
        let mut env = self.processes.env.clone();
        trace_env(&assignment, &mut env);
        env.extend(payload.env.into_iter().map(|(name, value)| (name, value.into())));
        env.extend(payload.secret_env.into_keys().zip(values.into_iter().map(Into::into)));
        env.extend(task_env(&assignment));
        let flow = Flow::take(&mut assignment, payload.cwd.as_deref());
        let launch = ProcessSpec {
            argv: payload.argv,
            env,
            mask,
            cwd: payload.cwd,
            stdin: payload.stdin.unwrap_or_default().into(),
            stdout: StdoutUse::Logged,
            is_text: payload.text.unwrap_or(true),
            upstreams: assignment.upstreams,
            saved: assignment.saved,
            // `dtask run` reads only the first run, and not those of a retry or trigger.
            attached: payload.attached && assignment.run == RunNumber(1),
            grace: self.processes.grace,
            memory: self.processes.memory,
            watchdog: self.processes.watchdog.clone(),
            dtask_directory: flow.as_ref().and_then(|_| self.processes.dtask_directory.clone()),
        };
        RunnerStart::Running(Box::new(launch.spawn(flow, events)))
    }
}
