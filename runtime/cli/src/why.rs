//! `dtask why`, which explains why a run waited, was skipped or does not exist.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_proto::json::duration;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer, table};
use crate::show::{tables, times};

/// `dtask why`
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dtask why nightly-report\n  \
    dtask why nightly-report --at 2026-03-17T02:30\n  dtask why sync --run 880\n\n\
    Each row is a period in which the run was running, or waiting for one cause. The cause is \
    `unknown` if the stored history does not show it. The rows of a workflow also show \
    the waits of its steps.")]
pub(crate) struct WhyArgs {
    /// Task id
    #[arg(value_name = "ID")]
    id: String,
    /// Explain the run that was due or unfinished at this time, or why there was none, such as
    /// 2026-03-17T02:30 or -2h; a time without an offset is in the schedule's time zone
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "run")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    at: Option<String>,
    /// Run number (default: the latest run)
    #[arg(long, value_name = "N")]
    run: Option<u32>,
    /// Read from the contacted node without consulting the leader; results may be out of date
    #[arg(long)]
    stale: bool,
}

impl WhyArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let (id, at) = (self.id.clone(), self.at.clone().unwrap_or_default());
        let request = v1::ExplainTaskRequest { id, at, run: self.run, stale: self.stale };
        let answer = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.explain_task(request.clone()).await)
            .await
            .map_err(|failure| match failure.code {
                code::NOT_FOUND if failure.hint.is_empty() && self.run.is_none() => failure
                    .hint("for a deleted task, use `dtask audit ID` and `dtask task runs ID`"),
                _ => failure,
            })?;
        out.show(&answer, explanation)?;
        if out.is_table() && answer.partial {
            out::note(
                "note: this may be incomplete: the history database is absent, behind or has a gap, \
                 or the run has too many rows to read",
            );
        }
        Ok(())
    }
}

fn explanation(answer: &v1::ExplainTaskResponse) -> String {
    // A line break in a pause note or an error must not look like another row.
    let one_line = |text: &str| text.replace('\n', " ");
    if answer.spans.is_empty() {
        return one_line(&answer.summary);
    }
    let local = |span: &v1::RunSpan| {
        let local = Some(times::local(span.from, &answer.timezone)).filter(|it| !it.is_empty());
        local.unwrap_or_else(|| tables::format_time(Some(span.from)))
    };
    let starts: Vec<String> = answer.spans.iter().map(local).collect();
    // The date is left out if it is the same in every row.
    let date = starts[0].split_inclusive(' ').next().filter(|date| date.ends_with(' '));
    let date = date.filter(|date| starts.iter().all(|start| start.starts_with(date)));
    let rows = answer.spans.iter().zip(&starts).map(|(span, start)| {
        let start = start.trim_start_matches(date.unwrap_or_default()).to_owned();
        [start, length(span), span.code.clone(), one_line(&span.message)]
    });
    format!("{}\n{}", one_line(&answer.summary), table(["FROM", "FOR", "CAUSE", "DETAIL"], rows))
}

/// The length of a span, in whole seconds unless it is shorter than a second.
fn length(span: &v1::RunSpan) -> String {
    let millis = span.to.saturating_sub(span.from).max(0) / 1_000;
    duration::format(if millis < 1_000 { millis } else { millis - millis % 1_000 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NINE: i64 = 1_767_603_600_000_000;

    fn shown(timezone: &str, waited_ms: i64) -> String {
        let started = NINE + waited_ms * 1_000;
        let span = |from, to, code: &str, message: &str| v1::RunSpan {
            from,
            to,
            code: code.into(),
            message: message.into(),
            ..v1::RunSpan::default()
        };
        explanation(&v1::ExplainTaskResponse {
            summary: "run 1".into(),
            spans: vec![
                span(NINE, started, "paused_queue", "a\nb"),
                span(started, started + 250_000, "running", "c"),
            ],
            timezone: timezone.into(),
            ..v1::ExplainTaskResponse::default()
        })
    }

    #[test]
    fn spans_are_rows_in_the_time_zone_of_the_answer() {
        let expected = "run 1\n\
            FROM          FOR    CAUSE         DETAIL\n\
            10:00:00 CET  4m10s  paused_queue  a b\n\
            10:04:10 CET  250ms  running       c";
        assert_eq!(shown("Europe/Paris", 250_400), expected);
    }

    #[test]
    fn date_is_shown_if_the_day_changes_or_the_zone_is_unknown() {
        assert!(shown("Europe/Paris", 31 * 3_600_000).contains("2026-01-06 17:00:00 CET"));
        assert!(shown("Nowhere/Land", 1_000).contains("2026-01-05T09:00:01Z"));
    }
}
