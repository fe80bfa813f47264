//! Checks the context that a worker receives with an attempt.

use dtask_core::frame::Assignment;

use super::{Kind, Ledger, Record};
use crate::check::{Verdict, hold};

impl Ledger {
    /// S63: an attempt carries its own queue, and the tags and trace context of its task or workflow.
    pub(super) fn s63_an_attempt_carries_its_context(
        &self,
        run: &Record,
        given: &Assignment,
    ) -> Verdict {
        let id = &run.id;
        let (queue, expected) = (given.queue_name(), &run.profile.queue);
        let prefix = id.split_inclusive('/').next().filter(|it| it.ends_with('/')).unwrap_or("");
        let is_own_queue = expected.strip_prefix(prefix).unwrap_or(expected) == queue;
        hold!("S63", is_own_queue, "{id} is given the queue {queue}, but waited in {expected}");
        let whole = run.flow.of.map_or(run, |workflow| &self.records[&workflow]);
        let (tags, expected) = (&given.tags, &whole.profile.about.tags);
        hold!("S63", tags == expected, "{id} is given the tags {tags:?}, not {expected:?}");
        let task = match whole.kind {
            Kind::Run { parent } => &self.records[&parent],
            Kind::OneShot | Kind::Recurring { .. } | Kind::Again { .. } => whole,
        };
        let (trace, expected) = (given.trace.as_stored(), &*task.trace);
        hold!("S63", trace == expected, "{id} is given the trace {trace:?}, not {expected:?}");
        Ok(())
    }
}
