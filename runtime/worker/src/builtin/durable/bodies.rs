//! The start and the end of a body, which is the command of a step or of a loop's iteration.

use std::task::Poll;

use bytes::Bytes;
use dtask_client::platform::members;
use dtask_core::worker::durable::Call;

use super::halt::{Halt, fail};
use super::output::{last_line, next_state, recorded_failure, shell_code};
use super::{Caller, Flow, Role, Script};
use crate::builtin::leftovers::wait_for_body;
use crate::builtin::outcome::masked;
use crate::builtin::secrets::SecretMask;

const STATE_MASKED: &str = "OUTPUT_MASKED: the state of a loop contains the value of a secret, \
    which cannot be recorded; print only the next state to stdout, and everything else to stderr";

impl Flow {
    /// Notes the processes that the body, which is about to start, has not started.
    pub(super) fn begin_body(&mut self, script: &Script) -> Result<(), Halt> {
        let caller = self.callers.last_mut().ok_or(Halt::CallerKilled)?;
        caller.earlier = members::running(&[script.session], None)
            .map_err(|error| fail(format!("cannot list the script's processes: {error}"), true))?;
        Ok(())
    }

    /// Waits for the background work of a body that has exited with `code`. A replay skips a
    /// recorded body, so that work would be lost if the attempt ended after the record.
    pub(super) async fn wait_for_background(
        &mut self,
        script: &Script,
        code: i32,
        stderr: &[u8],
        mask: &SecretMask,
    ) -> Result<(), Halt> {
        let Caller { channel, role, earlier, .. } =
            self.callers.last_mut().ok_or(Halt::CallerKilled)?;
        let step = if let Some(Role::Step(name)) = role { Some(name.clone()) } else { None };
        let body = step.as_ref().map_or("an iteration".into(), |it| format!("the step `{it}`"));
        let disconnected = std::future::poll_fn(|context| {
            if channel.is_readable(context) { Poll::Ready(()) } else { Poll::Pending }
        });
        let overdue = tokio::select! {
            // The signal that has ended the caller may have ended the work too.
            biased;
            () = disconnected => return Err(Halt::CallerKilled),
            overdue = wait_for_body(script.session, earlier, script.grace, &body) => overdue,
        };
        self.check_running()?;
        match (overdue, step) {
            (None, _) => Ok(()),
            (Some(error), Some(name)) if code != 0 => {
                let line = last_line(stderr, mask).map(|line| format!("{line}; {error}"));
                Err(Halt::StepFailed { name, code, line: line.or(Some(error)) })
            }
            // After a success, a retry would repeat the work and be cut off in the same way.
            (Some(error), _) => Err(fail(error, code != 0)),
        }
    }

    /// The call for a body that has exited with `code`. `data` is as in `Request::Exited`, after
    /// masking.
    pub(super) async fn end_body(
        &mut self,
        code: i32,
        record_failure: bool,
        data: Bytes,
        is_masked: bool,
        mask: &SecretMask,
    ) -> Result<Call, Halt> {
        let value = || if is_masked { masked(&data) } else { data.clone() };
        match (self.callers.last().and_then(|caller| caller.role.as_ref()), code) {
            (Some(Role::Loop { is_done: true }), 0) => Ok(Call::Done(value())),
            (Some(Role::Loop { is_done: false }), 0) if is_masked => Err(fail(STATE_MASKED, false)),
            (Some(Role::Loop { is_done: false }), 0) => {
                next_state(data).map(Call::Next).map_err(|error| fail(error, false))
            }
            (Some(Role::Loop { .. }), _) => {
                self.exit(shell_code(code), b"").await.map(|()| Call::Leave)
            }
            (Some(Role::Step(name)), ..=-1 | 1..) => {
                let line = last_line(&data, mask);
                if !record_failure {
                    return Err(Halt::StepFailed { name: name.clone(), code, line });
                }
                Ok(Call::EndStep { failed: true, value: recorded_failure(code, line).into() })
            }
            _ => Ok(Call::EndStep { failed: false, value: value() }),
        }
    }
}
