//! Explains from history why a run waited, was skipped or never existed.
//!
//! [`explain`] decides which rows it needs and reads them from a [`Source`], so the server and the
//! simulator run the same code. It names a cause only if a row shows it, or if complete records
//! rule out every other cause. Otherwise it reports `unknown`. Upholds S82.
//!
//! An answer is built in this order:
//!
//! 1. `search` finds the run, or `absence` explains why there is none.
//! 2. `facts` reads the run's attempts, and `timeline` divides its life into spans.
//! 3. `causes` decides the cause of each wait, from `evidence`, `lines` and `specs`.
//! 4. `subtasks` adds the waits of the run's steps and children.
//! 5. `summary` writes the first line.
//!
//! An answer also has its statements as fields: see `claims` for spans, and `outline` for the summary.
//!
//! `calendars`, `durable` and `workflows` hold what is specific to those features.

mod absence;
mod calendars;
mod causes;
mod claims;
mod durable;
mod evidence;
mod facts;
mod line_claims;
mod lines;
mod nearby;
mod outline;
mod search;
mod source;
mod spans;
mod specs;
mod subtasks;
mod summary;
#[cfg(test)]
mod tests;
mod timeline;
mod times;
mod words;
mod workflows;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dtask_core::id::RunNumber;
use dtask_core::spec::{RecurrenceRule, zone};
use dtask_core::state::JitterKey;
use dtask_core::state::view::{RunView, TaskView, WaitCode};
use dtask_core::time::Timestamp;

pub use self::claims::{AttemptEnd, Caveat, Claim, Doubt, Paused, Subtask, SubtaskKind};
pub use self::durable::{JournalClaim, RaceEnd};
pub use self::line_claims::LineClaim;
pub use self::outline::{Blocker, Outline, Parent, Pending, Start};
pub use self::source::{ChildQuery, GAPS_MAX, Source, Window};
use self::source::{Reader, Run};

/// The most spans in an answer. The last one then covers the remaining time.
pub const SPANS_MAX: usize = 200;
/// The most rows that are read for an answer.
pub const ROWS_MAX: u32 = 2_000;

/// What to explain, and for whom.
#[derive(Clone, Copy, Debug)]
pub struct Question<'a> {
    /// The task, with qualified names.
    pub task: &'a TaskView,
    pub select: Select,
    pub now: Timestamp,
    /// History may have deleted the runs that finished before this time.
    pub retained_since: Option<Timestamp>,
    /// History may have deleted the audit rows about tasks from before this time.
    pub audited_since: Option<Timestamp>,
    /// The time and change number of each restore. A restore can lower the feature level.
    pub restores: &'a [(Timestamp, u64)],
    pub jitter_key: JitterKey,
    /// There is no history database, or it lacks the latest changes.
    pub incomplete: bool,
    /// The caller must not see actors, the notes of cluster pauses or the ids of other tasks.
    pub confined: bool,
    /// The namespace to strip from names, or empty.
    pub namespace: &'a str,
    /// The time zone of the times in messages, usually the task's [`timezone`].
    pub timezone: &'a str,
}

/// Selects the run to explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Select {
    Latest,
    Run(RunNumber),
    /// The run that was due in the minute of this time, or else one that was unfinished then.
    At(Timestamp),
}

/// Why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WhyError<E> {
    /// The selected time is in the future, and its run has not moved to the past.
    Future,
    /// The task has never had a run with the selected number.
    NoSuchRun,
    Source(E),
}

/// The explanation of one run, or of its absence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub summary: String,
    pub outline: Outline,
    pub finding: Finding,
    pub run: Option<RunView>,
    /// The time from the run's due time to its end, or to now, without holes.
    pub spans: Vec<Span>,
    /// Rows were missing, or a limit was reached.
    pub partial: bool,
    /// The time zone of the times in `summary` and in the spans' messages.
    pub timezone: Box<str>,
}

/// The kind of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The answer describes a run.
    Run,
    /// The task did not exist yet.
    NotCreated,
    /// The schedule's start time or first fire time had not come.
    NotStarted,
    /// The schedule had finished or was cancelled.
    Ended,
    ExcludedDate,
    /// Calendars moved the fire time or chose another day, or one of them is missing.
    Calendar,
    /// The local time did not exist, because clocks moved forward.
    DstGap,
    /// The task or the cluster was paused.
    Paused,
    /// The rule had a fire time then before it was edited.
    Edited,
    NoFireTime,
    /// The time is older than the history that is retained.
    Expired,
    /// The rows do not show what happened.
    Unknown,
}

/// A period in which a run ran, or waited for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub from: Timestamp,
    pub to: Timestamp,
    pub code: Code,
    /// The step or child whose wait this is, after the children that it descends from. It is empty
    /// for the run's own span.
    pub via: Vec<Subtask>,
    pub claims: Vec<Claim>,
    /// The access token that caused the wait.
    pub actor: Option<Box<str>>,
    /// The tasks that the run waited for. If a step or a child waited, it is the first.
    pub tasks: Vec<Box<str>>,
    /// Other reasons that the rows neither show nor rule out.
    pub possible: Vec<WaitCode>,
}

/// What a run did during a [`Span`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Wait(WaitCode),
    Running,
    Unknown,
}

impl Code {
    /// The name in the API and the CLI.
    pub fn name(self) -> &'static str {
        match self {
            Self::Wait(code) => code.name(),
            Self::Running => "running",
            Self::Unknown => "unknown",
        }
    }
}

impl Span {
    /// A span whose times are not set yet.
    fn new(code: Code, claims: impl IntoIterator<Item = Claim>) -> Self {
        let (from, to) = Default::default();
        let (via, tasks, possible) = Default::default();
        Self { from, to, code, via, claims: Vec::from_iter(claims), actor: None, tasks, possible }
    }

    fn wait(code: WaitCode, claim: Claim) -> Self {
        Self::new(Code::Wait(code), [claim])
    }

    fn unknown(doubt: Doubt) -> Self {
        Self::new(Code::Unknown, [Claim::Unknown(doubt)])
    }

    /// The span in words.
    pub fn message(&self) -> String {
        let via = String::from_iter(self.via.iter().map(|subtask| format!("{subtask}: ")));
        via + &Vec::from_iter(self.claims.iter().map(ToString::to_string)).join("; ")
    }
}

/// The result of the search for the run that a question selects.
enum Found {
    /// A run, and the text that precedes its summary.
    Run(Run, String),
    /// The finding and the summary of an answer without a run.
    Nothing(Finding, String),
}

/// The time zone of a task's answers: its cron zone, or UTC.
pub fn timezone(task: &TaskView) -> &str {
    match task.recurrence.as_ref().map(|recurrence| &recurrence.rule) {
        Some(RecurrenceRule::Cron { zone, .. }) if zone::find("timezone", zone).is_ok() => zone,
        Some(RecurrenceRule::Cron { .. } | RecurrenceRule::Every { .. }) | None => zone::UTC,
    }
}

/// Answers a question from the rows of `source`.
pub async fn explain<S: Source>(
    source: &S,
    question: &Question<'_>,
) -> Result<Answer, WhyError<S::Error>> {
    match question.select {
        Select::At(at) if at > question.now && !has_run_early(source, question, at).await? => {
            Err(WhyError::Future)
        }
        Select::Run(run) if !(1..=question.task.runs_count).contains(&run.0) => {
            Err(WhyError::NoSuchRun)
        }
        Select::Latest | Select::Run(_) | Select::At(_) => {
            answer(source, question).await.map_err(WhyError::Source)
        }
    }
}

/// Whether a future fire time has moved to an earlier day, and been handled.
async fn has_run_early<S: Source>(
    source: &S,
    question: &Question<'_>,
    at: Timestamp,
) -> Result<bool, WhyError<S::Error>> {
    let mut reader = Reader::new(source, question).await.map_err(WhyError::Source)?;
    let moved = calendars::recorded_move(&mut reader, &times::minute_of(at)).await;
    Ok(moved.map_err(WhyError::Source)?.is_some())
}

async fn answer<S: Source>(source: &S, question: &Question<'_>) -> Result<Answer, S::Error> {
    let mut reader = Reader::new(source, question).await?;
    let (finding, mut summary, run, spans) = match search::find(&mut reader).await? {
        Found::Run(run, note) => {
            let facts = facts::RunFacts::read(&mut reader, run).await?;
            let moved = calendars::origin(&mut reader, &facts).await?;
            let own = timeline::of_run(&mut reader, &facts).await?;
            let mut steps = workflows::StepWaits::read(&mut reader, &facts).await?;
            let last = own.last().cloned();
            let spans = steps.overlay(own);
            let spans =
                subtasks::overlay_children(&mut reader, &facts, spans, &mut steps.totals).await?;
            let outline = &mut reader.outline;
            let mut summary =
                note + &summary::of_run(question, &facts, last.as_ref(), &steps.totals, outline);
            if facts.has_all_waits(&reader) {
                summary += &facts.suspensions.summary(&facts.attempts, facts.run.view.finished_at);
            }
            summary += &moved;
            summary += &durable::origin(&mut reader).await?;
            let spans = spans::limited(&mut reader, spans);
            if matches!(question.select, Select::Latest) {
                let idle = absence::since_latest_run(question);
                reader.outline.is_idle = !idle.is_empty();
                summary += &idle;
            }
            (Finding::Run, summary, Some(facts.run.view), spans)
        }
        Found::Nothing(finding, summary) => (finding, summary, None, Vec::new()),
    };
    if matches!(question.select, Select::Latest) {
        summary += &calendars::outlook(&reader).await?;
    }
    let partial = reader.partial || finding == Finding::Unknown;
    let (outline, timezone) = (reader.outline, question.timezone.into());
    Ok(Answer { summary, outline, finding, run, spans, partial, timezone })
}
