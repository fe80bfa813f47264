//! The `dtask cron` commands, which evaluate and explain cron expressions. Only `compare` needs a
//! cluster.

mod compare;

use clap::{Args, Subcommand};
use dtask_core::spec::cron::{self, CronUnion, explain};
use dtask_core::spec::text::{format_time_in, parse_time};
use dtask_core::spec::{DstFold, DstGap, zone};
use dtask_core::time::Timestamp;
use serde::Serialize;

use super::failure::Failure;
use super::show::out::{self, Printer};
use super::show::pitfalls;
use super::{ClusterTarget, with_client};

/// The longest expression whose error is underlined. A longer one would wrap in a terminal.
const MAX_UNDERLINED_LEN: usize = 100;

/// `dtask cron …`
#[derive(Debug, Subcommand)]
pub(crate) enum CronCommand {
    /// Print the next fire times of a cron expression, one per line
    Next(NextArgs),
    /// Describe a cron expression in English
    #[command(after_help = "Examples:
  dtask cron explain '30 2 * * 1-5'")]
    Explain {
        /// Cron expression, in quotes
        #[arg(value_name = "EXPR", allow_hyphen_values = true)]
        expr: String,
    },
    /// List the schedules whose fire times differ between this binary's time zone database and the
    /// cluster's
    Compare(compare::CompareArgs),
}

/// `dtask cron next`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  dtask cron next '30 2 * * *' --timezone Europe/Paris --count 3")]
pub(crate) struct NextArgs {
    /// Cron expression with 5 fields, 6 (seconds first) or 7 (year last), or a macro such as
    /// @daily. Separate multiple expressions with `;`
    #[arg(value_name = "EXPR", allow_hyphen_values = true)]
    expr: String,
    /// IANA time zone of the expression
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    timezone: String,
    /// Print fire times after this time (default: now)
    #[arg(long, value_name = "TIME")]
    after: Option<String>,
    /// Number of fire times to print
    #[arg(
        long,
        value_name = "N",
        default_value_t = 5,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    count: u32,
    /// Policy for fire times that a daylight saving change skips: auto, skip or next. See `dtask
    /// submit --help` [default: auto]
    #[arg(long, value_name = "RULE")]
    dst_gap: Option<String>,
    /// Policy for fire times that a daylight saving change repeats: auto, first, second or both
    /// [default: auto]
    #[arg(long, value_name = "RULE")]
    dst_fold: Option<String>,
}

/// The machine-readable output of `dtask cron next`.
#[derive(Debug, Serialize)]
struct NextOutput<'a> {
    cron_expr: &'a str,
    timezone: &'a str,
    fire_times: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ExplainOutput<'a> {
    cron_expr: &'a str,
    explanation: String,
}

impl CronCommand {
    pub(super) fn run(&self, to: &ClusterTarget, out: &Printer) -> Result<(), Failure> {
        match self {
            Self::Compare(args) => with_client(to, async |client| args.run(client, out).await),
            Self::Next(args) => args.run(out),
            Self::Explain { expr } => {
                check(expr)?;
                let explanation = explain(expr).map_err(dtask_core::spec::FieldError::from)?;
                warn(pitfalls::of_cron(expr, zone::UTC));
                let explained = ExplainOutput { cron_expr: expr, explanation };
                out.show(&explained, |explained| explained.explanation.clone())
            }
        }
    }
}

impl NextArgs {
    fn run(&self, out: &Printer) -> Result<(), Failure> {
        use dtask_core::spec::draft::{keywords, parse_keyword};
        let gap = self.dst_gap.as_deref().unwrap_or("auto");
        let gap: DstGap = parse_keyword("dst_gap", gap, &keywords::DST_GAP)?;
        let fold = self.dst_fold.as_deref().unwrap_or("auto");
        let fold: DstFold = parse_keyword("dst_fold", fold, &keywords::DST_FOLD)?;
        check(&self.expr)?;
        let calendar = CronUnion::parse(&self.expr, &self.timezone, gap, fold)?;
        let after: Timestamp = match &self.after {
            Some(after) => parse_time("after", after, Some(&self.timezone))?,
            None => super::now(),
        };
        warn(pitfalls::fixed_offset(&self.timezone));
        let times = calendar.after(after).take(self.count as usize);
        let next = NextOutput {
            cron_expr: &self.expr,
            timezone: &self.timezone,
            fire_times: times.map(|at| format_time_in(at, calendar.zone())).collect(),
        };
        if next.fire_times.is_empty() {
            out::note("note: the expression has no further fire times");
        }
        out.show(&next, |next| next.fire_times.join("\n"))
    }
}

fn warn(notes: impl IntoIterator<Item = String>) {
    for note in notes {
        out::note(&format!("note: {note}"));
    }
}

/// Validates a cron expression. The error underlines the invalid part.
pub(super) fn check(expr: &str) -> Result<(), Failure> {
    let Err(error) = cron::check(expr) else { return Ok(()) };
    if expr.len() > MAX_UNDERLINED_LEN {
        return Err(dtask_core::spec::FieldError::from(error).into());
    }
    let before = expr.get(..error.span.start).unwrap_or_default().chars().count();
    let wrong = expr.get(error.span.clone()).unwrap_or_default().chars().count().max(1);
    let pointer = format!("{}{}", " ".repeat(before), "^".repeat(wrong));
    let shown: String = expr.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    Err(Failure::usage(format!("cron_expr: {}\n  {shown}\n  {pointer}", error.detail))
        .hint(error.hint))
}
