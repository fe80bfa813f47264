//! The `dtask cron` commands, which evaluate and explain cron expressions. Only `compare` and
//! `next --calendar` need a cluster.

mod compare;
pub(crate) mod syntax;

use clap::{Args, Subcommand};
use dtask_core::namespace;
use dtask_core::spec::cron::{CronUnion, check_weekday_numbers, explain};
use dtask_core::spec::text::{format_time_in, parse_time};
use dtask_core::spec::{DstFold, DstGap, zone};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use jiff::tz::TimeZone;
use serde::Serialize;

use super::calendars::{self, CalendarOptions};
use super::client::Client;
use super::failure::Failure;
use super::show::out::{self, Printer};
use super::show::{pitfalls, schedule};
use super::task::parse::enum_value;
use super::{ClusterTarget, with_client};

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
  dtask cron next '30 2 * * *' --timezone Europe/Paris --count 3
  dtask cron next '0 9 25 * *' --calendar bank --on-closed previous

With --calendar, the command reads the calendars from the cluster and prints only open fire times.")]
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
    #[command(flatten)]
    calendar: CalendarOptions,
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
            Self::Next(args) => args.run(to, out),
            Self::Explain { expr } => {
                syntax::check(expr)?;
                check_weekday_numbers(expr)?;
                let explanation = explain(expr).map_err(dtask_core::spec::FieldError::from)?;
                warn(pitfalls::of_cron(expr, zone::UTC));
                let explained = ExplainOutput { cron_expr: expr, explanation };
                out.show(&explained, |explained| explained.explanation.clone())
            }
        }
    }
}

impl NextArgs {
    fn run(&self, to: &ClusterTarget, out: &Printer) -> Result<(), Failure> {
        use dtask_core::spec::draft::{keywords, parse_keyword};
        let gap = self.dst_gap.as_deref().unwrap_or("auto");
        let gap: DstGap = parse_keyword("dst_gap", gap, &keywords::DST_GAP)?;
        let fold = self.dst_fold.as_deref().unwrap_or("auto");
        let fold: DstFold = parse_keyword("dst_fold", fold, &keywords::DST_FOLD)?;
        syntax::check(&self.expr)?;
        check_weekday_numbers(&self.expr)?;
        let calendar = CronUnion::parse(&self.expr, &self.timezone, gap, fold)?;
        let after: Timestamp = match &self.after {
            Some(after) => parse_time("after", after, Some(&self.timezone))?,
            None => super::now(),
        };
        warn(pitfalls::fixed_offset(&self.timezone));
        let zone = calendar.zone();
        if self.calendar.first_given().is_none() {
            let times: Vec<_> = calendar.after(after).take(self.count as usize).collect();
            if times.is_empty() {
                out::note("note: the expression has no further fire times");
            }
            return self.show(&times, zone, out);
        }
        with_client(to, async |client| {
            self.show(&self.open_times(client, after, zone).await?, zone, out)
        })
    }

    /// Lists the open fire times, and prints a note for each move.
    async fn open_times(
        &self,
        client: &Client,
        after: Timestamp,
        zone: &TimeZone,
    ) -> Result<Vec<Timestamp>, Failure> {
        let mut spec = self.calendar.add_to(v1::TaskSpec {
            r#type: "preview".to_owned(),
            cron_expr: self.expr.clone(),
            timezone: self.timezone.clone(),
            dst_gap: enum_value::<v1::DstGap>("dst_gap", self.dst_gap.as_ref())?,
            dst_fold: enum_value::<v1::DstFold>("dst_fold", self.dst_fold.as_ref())?,
            ..v1::TaskSpec::default()
        })?;
        let namespace = spec.calendars.first().map_or("", |name| namespace::of(name));
        spec.id = namespace::qualify(namespace, "preview");
        new_task(spec.clone(), String::new)?;
        let fires = schedule::calendar_fires(&spec, &calendars::of_task(client, &spec).await?);
        let fires = fires.ok_or_else(|| Failure::usage("cannot apply the calendars"))?;
        let mut fires =
            if self.after.is_some() { fires.after(after) } else { fires.starting(after) };
        let (show, mut times) = (|at| format_time_in(at, zone), Vec::new());
        while times.len() < self.count as usize {
            let Some(fire) = fires.next_open(schedule::NO_LIMIT) else {
                warn(["the calendars leave no further open fire time".to_owned()]);
                break;
            };
            if let Some(end) = fires.dates_end().filter(|end| fire.at >= end.from) {
                warn([format!("further fire times are held, because {}", end.reason())]);
                break;
            }
            warn(fire.moved.map(|it| format!("{}: {}", show(fire.at), it.describe(show))));
            times.push(fire.at);
        }
        Ok(times)
    }

    fn show(&self, times: &[Timestamp], zone: &TimeZone, out: &Printer) -> Result<(), Failure> {
        let next = NextOutput {
            cron_expr: &self.expr,
            timezone: &self.timezone,
            fire_times: times.iter().map(|at| format_time_in(*at, zone)).collect(),
        };
        out.show(&next, |next| next.fire_times.join("\n"))
    }
}

fn warn(notes: impl IntoIterator<Item = String>) {
    for note in notes {
        out::note(&format!("note: {note}"));
    }
}
