//! Compares what clients submitted and were told with the log (S7, S8, S9, S19, S29).

use std::collections::BTreeMap;

use dtask_core::api::{Accepted, Reply, Request};
use dtask_core::limits;
use dtask_core::spec::NewTask;
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::ledger::Ledger;
use super::{Verdict, hold};

#[derive(Clone, Copy, Debug)]
pub struct Acknowledgment {
    pub serial: u64,
    /// The index of the node that first acknowledged it.
    pub leader: usize,
    /// When it was first acknowledged.
    pub at: u64,
    /// Whether a reply has reported the task as new. A paused leader can correctly send that reply
    /// after a later leader has answered a repeat.
    new: bool,
}

/// The submits that clients sent, and the acknowledgments that they received.
#[derive(Debug, Default)]
pub struct ClientRecord {
    invoked: BTreeMap<Box<str>, Vec<u64>>,
    acknowledged: BTreeMap<Box<str>, Acknowledgment>,
    /// When each request id was first acknowledged, by the id and the time of its commit. An id
    /// that has expired can be committed again.
    requests: BTreeMap<(Box<str>, Timestamp), u64>,
    /// When each deletion was committed, by serial.
    deleted: BTreeMap<u64, u64>,
}

impl ClientRecord {
    /// Records a spec that a client is about to send.
    pub fn invoked(&mut self, task: &NewTask) {
        self.asked_for(&task.id, &task.payload);
    }

    /// Records the id and payload of a spec that a client is about to send.
    pub fn asked_for(&mut self, id: &str, payload: &[u8]) {
        let specs = self.invoked.entry(id.into()).or_default();
        let spec = xxh3_64(payload);
        if !specs.contains(&spec) {
            specs.push(spec);
        }
    }

    /// S8: every task in the log was submitted with this payload.
    pub fn s8_created_was_invoked(&self, id: &str, payload: &[u8]) -> Verdict {
        let specs = self.invoked.get(id);
        hold!("S8", specs.is_some(), "task {id} exists, but no client submitted it");
        let known = specs.is_some_and(|specs| specs.contains(&xxh3_64(payload)));
        hold!("S8", known, "task {id} holds a payload that no client submitted");
        Ok(())
    }

    pub fn deleted(&mut self, serial: u64, at: u64) {
        self.deleted.entry(serial).or_insert(at);
    }

    /// S7: a submit is not acknowledged for a task that was deleted before the client sent it.
    pub fn s7_accepted_task_is_not_deleted(
        &self,
        asked_at: u64,
        id: &str,
        accepted: &Accepted,
    ) -> Verdict {
        let gone = self.deleted.get(&accepted.serial).copied();
        hold!(
            "S7",
            gone.is_none_or(|gone| gone >= asked_at),
            "{id} is told as accepted to who asked at {asked_at}, and was deleted at {gone:?}"
        );
        Ok(())
    }

    /// S7 and S9: an acknowledged task is in the log, and every repeat gets the same serial.
    /// Returns the previous acknowledgment of the id, if any.
    pub fn acknowledged(
        &mut self,
        (leader, at): (usize, u64),
        id: &str,
        accepted: &Accepted,
        ledger: &Ledger,
    ) -> Result<Option<Acknowledgment>, super::Violation> {
        let serial = accepted.serial;
        if !accepted.new && serial == 0 {
            // A repeat for a task that has left memory, of which only the id is known.
            hold!("S9", ledger.find(id).is_some(), "{id} is said to repeat, and never was");
            return Ok(self.acknowledged.get(id).copied());
        }
        let record = ledger.record(serial);
        hold!(
            "S7",
            record.is_some_and(|record| &*record.id == id),
            "{id} is acknowledged as serial {serial}, which the log does not hold"
        );
        let before = self.acknowledged.get(id).copied();
        // A delayed reply about an earlier task with this id.
        if before.is_some_and(|before| before.serial > serial) {
            return Ok(before);
        }
        if let Some(before) = before {
            let reserved = ledger
                .record(before.serial)
                .is_none_or(|record| record.done.is_none() && !record.deleted);
            hold!(
                "S9",
                before.serial == serial || !reserved,
                "{id} was acknowledged as serial {} and as {serial}",
                before.serial
            );
            hold!(
                "S9",
                before.serial != serial || !(before.new && accepted.new),
                "{id} was acknowledged as new twice with serial {serial}"
            );
        }
        // A new task under an expired id counts from its own acknowledgment.
        let same = before.filter(|before| before.serial == serial);
        let new = accepted.new || same.is_some_and(|before| before.new);
        let first = same.unwrap_or(Acknowledgment { serial, leader, at, new });
        let first = Acknowledgment { new, ..first };
        self.acknowledged.insert(id.into(), first);
        Ok(before)
    }

    /// S7: an acknowledged request id is in the log.
    pub fn s7_an_answered_request_is_in_the_log(
        &mut self,
        at: u64,
        request: &str,
        ledger: &Ledger,
    ) -> Verdict {
        let since = ledger.request_since(request);
        hold!("S7", since.is_some(), "request {request} is acknowledged, and not in the log");
        if let Some(since) = since {
            self.requests.entry((request.into(), since)).or_insert(at);
        }
        Ok(())
    }

    /// S9: a request is not refused because of its task's state if its id was already acknowledged.
    /// The id is looked up first.
    pub fn s9_an_answered_request_is_recognised(
        &self,
        (asked_at, asked): (u64, &Request),
        request: &str,
        reply: &Reply,
        ledger: &Ledger,
    ) -> Verdict {
        let Some(since) = ledger.request_since(request) else { return Ok(()) };
        let answered = self.requests.get(&(request.into(), since)).is_some_and(|&at| at < asked_at);
        let kept = ledger.at().since(since) < limits::DEDUP_WINDOW;
        hold!("S9", !(answered && kept), "{asked:?} came before, but is answered with {reply:?}");
        Ok(())
    }

    /// S19: a linearizable read that begins after a submit was acknowledged finds the task while it
    /// is unfinished. The node has applied the log through `applied`, so it may not know of a later
    /// rerun.
    pub fn s19_read_sees_acknowledged_task(
        &self,
        id: &str,
        (asked_at, applied): (u64, u64),
        ledger: &Ledger,
    ) -> Verdict {
        let Some(promise) = self.acknowledged.get(id).filter(|it| it.at < asked_at) else {
            return Ok(());
        };
        let ended = ledger
            .record(promise.serial)
            .is_none_or(|it| it.done.is_some() || it.deleted || it.rerun_index > applied);
        hold!("S19", ended, "{id}, acknowledged at {} us, is missed at {asked_at} us", promise.at);
        Ok(())
    }

    /// S29: a backup has every unfinished task that was acknowledged before it was requested.
    pub fn s29_backup_has_accepted_tasks(
        &self,
        asked_at: u64,
        ledger: &Ledger,
        holds: impl Fn(&str) -> bool,
    ) -> Verdict {
        let before = self.acknowledged.iter().filter(|(_, promise)| promise.at < asked_at);
        for (id, promise) in before {
            let over = ledger
                .record(promise.serial)
                .is_none_or(|it| it.done.is_some() || it.deleted || it.rerun_index > 0);
            hold!("S29", over || holds(id), "{id} is missing in a backup that was asked for later");
        }
        Ok(())
    }

    /// S7 at the end of a run: each acknowledged task is in the state (`live`), or has finished and
    /// is in history (`stored`) or deleted.
    pub fn s7_nothing_acknowledged_is_lost(
        &self,
        ledger: &Ledger,
        live: impl Fn(&str) -> bool,
        stored: impl Fn(&str) -> bool,
    ) -> Verdict {
        for (id, promise) in &self.acknowledged {
            let Some(record) = ledger.record(promise.serial) else { continue };
            let gone = record.deleted && record.done.is_some();
            let ended = record.done.is_some();
            hold!(
                "S7",
                live(id) || gone || (ended && stored(id)),
                "acknowledged task {id} (serial {}, {:?}) is neither in state nor in history",
                promise.serial,
                record.done
            );
        }
        Ok(())
    }

    /// The number of acknowledged task ids.
    pub fn count(&self) -> usize {
        self.acknowledged.len()
    }
}
