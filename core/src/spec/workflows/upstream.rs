//! The result of a dependency (an upstream task or step), and its effect on its dependents.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::Token;
use crate::limits;
use crate::spec::error_class;
use crate::spec::reason::ReasonCode;
use crate::spec::text::as_plain_text;

/// What happens to a step or task if one of its dependencies does not succeed. The position of a
/// variant is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OnFailure {
    #[default]
    Skip,
    /// The step or task runs regardless of the failure.
    Run,
    /// The step or task fails without running.
    Fail,
    /// The step or task is a cleanup, which runs only if a dependency did not succeed.
    Only,
}

/// How a step or task finished, as seen by its dependents. The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamOutcome {
    Succeeded,
    Failed,
    Cancelled,
    Skipped,
    /// A cleanup that did not run because all its dependencies succeeded.
    NotNeeded,
}

/// The result of a finished step or task, as it is passed to dependents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamResult {
    pub outcome: UpstreamOutcome,
    /// The fencing token of its last attempt.
    pub execution: Option<Token>,
    /// The output of a success or, from level 3, the error of a failure, if it is passed by value.
    /// All dependents share the allocation.
    pub output: Option<Arc<str>>,
    /// The class of a failure's error, if that is known. It is short, and no budget counts it.
    /// Level 4.
    pub error_class: Option<Arc<str>>,
}

/// The results of dependencies that have left memory, read from the history database, by task id.
pub type ArchivedUpstreams = Vec<(Box<str>, UpstreamResult)>;

impl OnFailure {
    /// All variants, in the order of their stored tags.
    pub const ALL: [Self; 4] = [Self::Skip, Self::Run, Self::Fail, Self::Only];

    /// The outcome of a step that must not run, given those of its dependencies. `None` if it runs.
    pub fn outcome_without_running(
        self,
        mut before: impl Iterator<Item = UpstreamOutcome>,
    ) -> Option<UpstreamOutcome> {
        match (self, before.all(UpstreamOutcome::is_success)) {
            (Self::Skip, false) => Some(UpstreamOutcome::Skipped),
            (Self::Fail, false) => Some(UpstreamOutcome::Failed),
            (Self::Only, true) => Some(UpstreamOutcome::NotNeeded),
            (Self::Run, _) | (Self::Only, false) | (Self::Skip | Self::Fail, true) => None,
        }
    }
}

impl UpstreamOutcome {
    const ALL: [Self; 5] =
        [Self::Succeeded, Self::Failed, Self::Cancelled, Self::Skipped, Self::NotNeeded];

    /// Whether dependents treat this as a success.
    pub const fn is_success(self) -> bool {
        matches!(self, Self::Succeeded | Self::NotNeeded)
    }
}

impl UpstreamResult {
    pub const fn bare(outcome: UpstreamOutcome) -> Self {
        Self { outcome, execution: None, output: None, error_class: None }
    }

    /// The output is kept only if the outcome is a success and the output is small and valid text.
    pub fn new(outcome: UpstreamOutcome, execution: Option<Token>, result: Option<&[u8]>) -> Self {
        let small = result.filter(|it| {
            outcome == UpstreamOutcome::Succeeded && it.len() <= limits::UPSTREAM_RESULT_BYTES_MAX
        });
        let output = small.and_then(as_plain_text).map(Into::into);
        Self { outcome, execution, output, error_class: None }
    }

    /// Adds the error of a task that has left memory, if it has failed. `reason` is that of its
    /// last run, and `attempt` has the error and class of that run's last attempt. Level 4.
    #[must_use]
    pub fn with_archived_error(self, reason: &str, attempt: Option<(&str, &str)>) -> Self {
        if self.outcome != UpstreamOutcome::Failed {
            return self;
        }
        // A reason such as a deadline replaces the attempt's error.
        let reason = ReasonCode::without_compensations(reason);
        let code = ReasonCode::parse(reason);
        let is_cause = |(error, _): &(_, _)| *error == reason || code.is_none();
        let (error, class) = attempt.filter(is_cause).unwrap_or((reason, ""));
        let error = if error.is_empty() { reason } else { error };
        let text = |text: &str| (!text.is_empty()).then(|| text.into());
        Self { output: text(error), error_class: text(class), ..self }
    }

    pub fn error_class(&self) -> &str {
        self.error_class.as_deref().unwrap_or_default()
    }

    pub fn bytes(&self) -> usize {
        self.output.as_deref().map_or(0, str::len)
    }

    /// Returns a copy that keeps its output only if `budget` covers it, and reduces `budget`.
    #[must_use]
    pub fn within(&self, budget: &mut usize) -> Self {
        let output = self.output.as_ref().filter(|output| output.len() <= *budget).cloned();
        let kept = Self { output, error_class: self.error_class.clone(), ..*self };
        *budget -= kept.bytes();
        kept
    }

    pub(crate) fn put(out: &mut Vec<u8>, upstream: &Self) {
        error_class::put_with_tag(out, upstream.outcome as u8, upstream.error_class());
        out.put_option(upstream.execution, |out, token| out.put_u64(token.0));
        out.put_option(upstream.output.as_deref().map(str::as_bytes), Vec::put_bytes);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let text = |from: &mut Cursor<'_>| {
            core::str::from_utf8(from.bytes()?).map(Arc::from).map_err(|_| DecodeError::Text)
        };
        let (outcome, class) =
            error_class::read_with_tag(from, |tag| tag.one_of("a fate", &UpstreamOutcome::ALL))?;
        Ok(Self {
            outcome,
            error_class: (!class.is_empty()).then(|| class.into()),
            execution: from.option(Cursor::u64)?.map(Token),
            output: from.option(text)?,
        })
    }
}

/// Appends nothing for an empty list.
pub(crate) fn put_archived_upstreams(out: &mut Vec<u8>, upstreams: &ArchivedUpstreams) {
    if upstreams.is_empty() {
        return;
    }
    out.put_list(upstreams, |out, (id, upstream)| {
        out.put_text(id);
        UpstreamResult::put(out, upstream);
    });
}

pub(crate) fn read_archived_upstreams(
    from: &mut Cursor<'_>,
) -> Result<ArchivedUpstreams, DecodeError> {
    let read = from.list(limits::UPSTREAMS_MAX, |from| {
        Ok((from.text()?.into(), UpstreamResult::read(from)?))
    })?;
    if read.is_empty() { Err(DecodeError::Trailing) } else { Ok(read) }
}

/// An estimate of the list's size in a log entry.
pub(crate) fn archived_upstreams_bytes(upstreams: &ArchivedUpstreams) -> usize {
    let class_bytes = |it: &UpstreamResult| error_class::encoded_bytes(it.error_class());
    upstreams.iter().map(|(id, it)| 20 + id.len() + it.bytes() + class_bytes(it)).sum()
}
