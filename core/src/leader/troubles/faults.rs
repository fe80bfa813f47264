//! Decides when a fault of a node or of the history database has begun or ended (P17.11).
//!
//! The replicated state lists the faults that were reported. The leader only times how long it has
//! observed something else, so a new leader may report a change later, but never a second time.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{ClusterView, NodeView, is_history_late};
use crate::id::NodeId;
use crate::leader::draft::Drafts;
use crate::leader::history::HistorySync;
use crate::leader::origin::Origin;
use crate::spec::chat;
use crate::state::{ClusterFault, Command, FaultKind, State};
use crate::time::{Instant, Timestamp};

/// A node whose clock is further off does not lead (P6.2).
const CLOCK_OFF_MS: u64 = 1_000;
/// Bytes of a database's error message in a notification.
const ERROR_BYTES_MAX: usize = 500;
/// A longer time between two observations restarts the timers.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const HISTORY: ClusterFault = ClusterFault { kind: FaultKind::History, node: NodeId(0) };

/// Times how long each observed fault or recovery has lasted under this leader.
#[derive(Debug, Default)]
pub(crate) struct FaultMonitor {
    /// Since when each observation has differed from the replicated state without interruption.
    differing: BTreeMap<(ClusterFault, bool), Instant>,
    observed_at: Instant,
    /// The changes to propose in the next plan, each with its text.
    due: Vec<(ClusterFault, bool, String)>,
}

impl FaultMonitor {
    /// Compares the cluster's health with the reported faults. Called twice a second.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        view: &ClusterView,
        has_slow_disk: impl Fn(NodeId) -> Option<bool>,
        history: &HistorySync,
        state: &State,
    ) {
        let Some(row) = state.settings() else { return };
        let delay = Duration::from_millis(row.values.node_fault_after_ms);
        let mut observed = Vec::from([(HISTORY, has_history_fault(history, view, delay))]);
        for node in &view.nodes {
            let is_alive = node.alive == Some(true);
            let kinds = [
                (FaultKind::Unreachable, node.alive.map(|alive| !alive)),
                (FaultKind::Diverged, is_alive.then_some(node.diverged)),
                (FaultKind::Clock, node.clock_offset_ms.map(|ms| ms.unsigned_abs() > CLOCK_OFF_MS)),
                (FaultKind::SlowDisk, has_slow_disk(node.id)),
            ];
            observed
                .extend(kinds.map(|(kind, active)| (ClusterFault { kind, node: node.id }, active)));
        }
        let member = |fault: &ClusterFault| view.nodes.iter().find(|node| node.id == fault.node);
        let removed = row.faults.iter().filter(|it| **it != HISTORY && member(it).is_none());
        observed.extend(removed.map(|fault| (*fault, Some(false))));

        let mut before = core::mem::take(&mut self.differing);
        if now.since(core::mem::replace(&mut self.observed_at, now)) > SILENCE_MAX {
            before.clear();
        }
        self.due.clear();
        for (fault, active) in observed {
            let Some(active) = active.filter(|it| *it != row.faults.contains(&fault)) else {
                continue;
            };
            let since = before.get(&(fault, active)).copied().unwrap_or(now);
            self.differing.insert((fault, active), since);
            if now.since(since) >= delay {
                let text = text(fault, active, member(&fault), history.trouble());
                self.due.push((fault, active, text));
            }
        }
    }

    pub(in crate::leader) fn plan(&mut self, at: Timestamp, drafts: &mut Drafts) {
        for (fault, active, text) in core::mem::take(&mut self.due) {
            // If the command is lost or refused, it is proposed again after the same delay.
            self.differing.remove(&(fault, active));
            drafts.push(at, &Command::Fault { fault, active, text: &text }, Origin::Fault);
        }
    }
}

/// `None` while changes wait but are not yet late, as under a new leader that is still connecting.
fn has_history_fault(history: &HistorySync, view: &ClusterView, delay: Duration) -> Option<bool> {
    if history.is_disabled() {
        return Some(false);
    }
    if history.error().is_some() || is_history_late(view.history_age_ms, view.history_full) {
        return Some(true);
    }
    (Duration::from_millis(view.history_age_ms) < delay / 2).then_some(false)
}

fn history_text(active: bool, error: Option<&str>) -> String {
    match (active, error) {
        (false, _) => "the history database is being written again".into(),
        (true, None) => "the history database is falling behind; run `dtask cluster doctor`".into(),
        (true, Some(error)) => format!(
            "the history database is unavailable ({}); run `dtask cluster doctor`",
            chat::inline(&error[..error.floor_char_boundary(ERROR_BYTES_MAX)])
        ),
    }
}

fn text(fault: ClusterFault, active: bool, node: Option<&NodeView>, error: Option<&str>) -> String {
    let (began, ended) = match fault.kind {
        FaultKind::Unreachable => ("is unreachable", "is reachable again"),
        FaultKind::Diverged => {
            ("has a state that differs from the leader's", "has the leader's state again")
        }
        FaultKind::Clock => {
            ("has a clock that is more than 1 second off", "has the right time again")
        }
        FaultKind::History => return history_text(active, error),
        FaultKind::SlowDisk => ("has a disk with slow fsync", "no longer reports slow fsync"),
    };
    let Some(node) = node else {
        return format!("node {} is no longer a member of the cluster", fault.node.0);
    };
    let name = format!("node {} ({})", node.id.0, node.grpc);
    if active {
        format!("{name} {began}; run `dtask cluster doctor`")
    } else {
        format!("{name} {ended}")
    }
}
