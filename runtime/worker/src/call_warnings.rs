//! Logs warnings about the calls of durable functions.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};

use dtask_core::frame::Assignment;
use dtask_core::spec::durable::Fingerprint;
use dtask_core::worker::durable::Answer;
use tracing::subscriber::NoSubscriber;

use crate::AttemptLog;

/// The worker's own log gets at most this many warnings, because names can be made at run time.
const GIVEN_MAX: usize = 1_000;

/// The task types and names of calls that the worker's own log has a warning for.
static GIVEN: Mutex<BTreeSet<[Box<str>; 2]>> = Mutex::new(BTreeSet::new());

/// Warns about the calls of one attempt.
#[derive(Debug)]
pub struct CallWarnings {
    task_id: Box<str>,
    task_type: Box<str>,
}

impl CallWarnings {
    pub fn new(assignment: &Assignment) -> Self {
        Self { task_id: assignment.task_id[..].into(), task_type: assignment.kind[..].into() }
    }

    /// Writes to the attempt's log, and to the worker's once for each task type and call's `name`.
    pub async fn warn(&self, log: &AttemptLog, name: &str, message: &str) {
        self.warn_once(name, message);
        log.write(format!("[dtask: {message}]\n").into()).await;
    }

    fn warn_once(&self, name: &str, message: &str) {
        let (task, task_type) = (&*self.task_id, &*self.task_type);
        let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
        if given.len() >= GIVEN_MAX || !given.insert([task_type.into(), name.into()]) {
            return;
        }
        drop(given);
        if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
            let _nowhere_to_report = writeln!(std::io::stderr(), "dtask: task {task}: {message}");
        } else {
            tracing::warn!(task, task_type, "{message}");
        }
    }
}

/// Finds the steps of an attempt that have one name and one input, so that a replay can tell them
/// apart only by their order.
#[derive(Debug, Default)]
pub struct ReplayedSteps {
    /// Whether each full name without its number, and each input, has been reported.
    reported: BTreeMap<(Box<str>, u64), bool>,
}

impl ReplayedSteps {
    /// Takes the answer to a step's call. Returns true, once, if an identical call came before. It
    /// does not wait for a replay, which sees only one call if a list has shrunk from 2 items to 1.
    pub fn is_ambiguous(&mut self, answer: &Answer, input: Fingerprint) -> bool {
        let full: &str = match answer {
            Answer::Return(entry) => &entry.name,
            Answer::RunStep(name) => name,
            _ => return false,
        };
        let numbered = full.rsplit_once('#').filter(|(_, number)| !number.contains('/'));
        let key = (Box::<str>::from(numbered.map_or(full, |(name, _)| name)), input.bits());
        if let Some(reported) = self.reported.get_mut(&key) {
            return !std::mem::replace(reported, true);
        }
        if matches!(answer, Answer::Return(_)) || self.reported.len() < GIVEN_MAX {
            self.reported.insert(key, false);
        }
        false
    }
}
