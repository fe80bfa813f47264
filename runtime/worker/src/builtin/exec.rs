//! The type `exec`: a command line that the caller sends as payload.

use dtask_client::api::exec::{EXAMPLE, parse};
use dtask_core::frame::Assignment;
use dtask_core::id::RunNumber;
use dtask_core::worker::Ending;

use super::environment::{task_env, trace_env};
use super::process::{Launch, Processes, Stdout};
use super::secrets::{Mask, Secrets};
use crate::runner::{Begun, Events, Runner};

/// Runs what the payload names.
#[derive(Debug)]
pub(super) struct ExecRunner {
    processes: Processes,
    secrets: Secrets,
}

impl ExecRunner {
    pub(super) const fn new(processes: Processes, secrets: Secrets) -> Self {
        Self { processes, secrets }
    }
}

impl Runner for ExecRunner {
    fn begin(&self, assignment: Box<Assignment>, events: Events) -> Begun {
        let payload = match parse(&assignment.payload) {
            Ok(payload) => payload,
            // Another attempt would meet it again.
            Err(wrong) => {
                events.unused();
                let text = format!("invalid payload for an exec task: {wrong}; expected {EXAMPLE}");
                return Begun::Ended(Ending::failure(text, false));
            }
        };
        let values = payload.secret_env.values().map(|name| self.secrets.resolve(name));
        let values = match values.collect::<Result<Vec<_>, _>>() {
            Ok(values) => values,
            Err(unavailable) => {
                events.unused();
                return Begun::Ended(unavailable.into());
            }
        };
        let mask = Mask::new(&values, &[]);
        let mut env = self.processes.env.clone();
        trace_env(&assignment, &mut env);
        env.extend(payload.env.into_iter().map(|(name, value)| (name, value.into())));
        env.extend(payload.secret_env.into_keys().zip(values.into_iter().map(Into::into)));
        env.extend(task_env(&assignment));
        let launch = Launch {
            argv: payload.argv,
            env,
            mask,
            cwd: payload.cwd,
            stdin: payload.stdin.unwrap_or_default().into(),
            stdout: Stdout::Logged,
            upstreams: assignment.upstreams,
            saved: assignment.saved,
            // A later run was asked for by someone who does not read.
            attached: payload.attached && assignment.run == RunNumber(1),
            grace: self.processes.grace,
            watchdog: self.processes.watchdog.clone(),
        };
        Begun::Running(Box::new(launch.spawn(events)))
    }
}
