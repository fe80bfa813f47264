//! Checks the handlers on workers: a run never has two live handlers, and no older attempt's side
//! effect follows a newer one's (S11). It also checks S8, S17 and S60 when a handler starts.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::frame::Assignment;
use dtask_core::id::{InstanceId, Token};

use super::ledger::Ledger;
use super::{Verdict, Violation, hold};

/// A task's id and a run's number.
pub type RunKey = (Box<str>, u32);

#[derive(Clone, Copy, Debug)]
struct LiveHandler {
    token: Token,
    instance: InstanceId,
    /// The run's serial. A deleted task's id can name another task while its handler is still
    /// stopping.
    serial: u64,
}

/// The handlers on all workers, and the external store that they write to.
#[derive(Debug, Default)]
pub struct HandlerTracker {
    live: BTreeMap<RunKey, Vec<LiveHandler>>,
    /// The newest fencing token that the store accepted, by run and serial (0 if the serial is
    /// unknown).
    newest: BTreeMap<(RunKey, u64), Token>,
    started: BTreeSet<(InstanceId, Token)>,
    /// The serial of the run of each attempt that started.
    runs: BTreeMap<Token, u64>,
    cancelled: BTreeSet<u64>,
}

impl HandlerTracker {
    /// Checks the start of a handler, whose attempt must already be committed (P7.2). `frozen`
    /// tells which worker instances are paused: their handlers do nothing, and the pause can
    /// outlast the lease.
    pub fn started(
        &mut self,
        ledger: &Ledger,
        instance: InstanceId,
        assignment: &Assignment,
        frozen: impl Fn(InstanceId) -> bool,
    ) -> Verdict {
        let token = assignment.token;
        let Some(attempt) = ledger.attempt(token) else {
            let detail =
                format!("instance {instance} starts token {token}, which was never opened");
            return Err(Violation::new("S8", detail));
        };
        hold!(
            "S11",
            attempt.instance == instance || attempt.instance == InstanceId(0),
            "instance {instance} starts token {token} of instance {}",
            attempt.instance
        );
        hold!(
            "S11",
            self.started.insert((instance, token)),
            "instance {instance} started token {token} twice"
        );
        let repeated = ledger.record(attempt.serial).filter(|run| run.is_retry);
        let fire_time = repeated.and_then(|run| run.fire_time);
        hold!(
            "S60",
            fire_time.is_none_or(|time| time == assignment.scheduled_for),
            "token {token} retries a run of {fire_time:?} with the fire time {}: {:?}",
            assignment.scheduled_for,
            ledger.record(ledger.task_and_number(attempt.serial).0)
        );
        self.s17_nothing_starts_after_an_acknowledged_cancel(attempt.serial, assignment)?;
        let key = (assignment.task_id.clone(), assignment.run.0);
        let live = self.live.entry(key).or_default();
        for other in live.iter().filter(|other| other.serial == attempt.serial) {
            hold!(
                "S11",
                frozen(other.instance),
                "task {} run {}: token {token} starts at instance {instance} while token {} still \
                 runs at instance {}",
                assignment.task_id,
                assignment.run,
                other.token,
                other.instance
            );
        }
        live.push(LiveHandler { token, instance, serial: attempt.serial });
        self.runs.insert(token, attempt.serial);
        Ok(())
    }

    /// Records that a handler has returned or died with its worker.
    pub fn ended(&mut self, key: &RunKey, token: Token) {
        if let Some(live) = self.live.get_mut(key) {
            live.retain(|other| other.token != token);
            if live.is_empty() {
                self.live.remove(key);
            }
        }
    }

    /// S11: a closed attempt has no live handler, because the next attempt can begin.
    pub fn s11_closed_attempt_has_no_handler(&self, token: Token) -> Verdict {
        let live = self.live.values().flatten().find(|live| live.token == token);
        if let Some(LiveHandler { instance, .. }) = live {
            let detail = format!("token {token} is closed while its handler runs at {instance}");
            return Err(Violation::new("S11", detail));
        }
        Ok(())
    }

    /// Simulates a write to a store that compares fencing tokens. Returns whether the store accepts
    /// it.
    pub fn effect(&mut self, key: &RunKey, token: Token) -> bool {
        let serial = self.runs.get(&token).copied().unwrap_or_default();
        let newest = self.newest.entry((key.clone(), serial)).or_default();
        if token < *newest {
            return false;
        }
        *newest = token;
        true
    }

    /// Records that a client was told that the task with this serial is cancelled.
    pub fn cancel_acknowledged(&mut self, serial: u64) {
        self.cancelled.insert(serial);
    }

    /// S17: nothing starts after an acknowledged cancel.
    fn s17_nothing_starts_after_an_acknowledged_cancel(
        &self,
        serial: u64,
        assignment: &Assignment,
    ) -> Verdict {
        hold!(
            "S17",
            !self.cancelled.contains(&serial),
            "task {} starts with token {} after its cancel was acknowledged",
            assignment.task_id,
            assignment.token
        );
        Ok(())
    }
}
