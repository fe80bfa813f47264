//! S62: the metrics by queue and type count the start and the end of an attempt at most once.

use std::collections::BTreeSet;

use dtask_core::id::Token;
use dtask_core::state::{AttemptEvent, AttemptSample};

use super::{Verdict, Violation};

/// The attempts that any node has counted.
#[derive(Debug, Default)]
pub struct Counted {
    started: BTreeSet<Token>,
    finished: BTreeSet<Token>,
}

impl Counted {
    /// Checks the samples that a node passes to its metrics.
    ///
    /// # Errors
    /// This node or another one has counted one of them before.
    pub fn s62_counted_once(&mut self, samples: &[AttemptSample]) -> Verdict {
        for AttemptSample { token, event, .. } in samples {
            let is_new = match event {
                AttemptEvent::Seen => true,
                AttemptEvent::Started { .. } => self.started.insert(*token),
                AttemptEvent::Finished { .. } => self.finished.insert(*token),
            };
            if !is_new {
                let detail = format!("attempt {token} is counted again: {event:?}");
                return Err(Violation::new("S62", detail));
            }
        }
        Ok(())
    }
}
