//! The `dtask calendar` commands (docs/guides/calendars.md). `dtask apply` creates and changes
//! calendars.

use clap::Subcommand;
use dtask_proto::v1;

use super::calls;
use super::import::CalendarImportArgs;
use crate::failure::Failure;
use crate::files::calendar::{ranges, weekday_ranges};
use crate::show::out::{self, Printer, key_values, table};
use crate::show::tables::format_time;
use crate::{ClusterTarget, with_client};

/// `dtask calendar …`
#[derive(Debug, Subcommand)]
pub(crate) enum CalendarCommand {
    /// List the calendars
    #[command(after_help = "Examples:\n  dtask calendar list")]
    List,
    /// Show a calendar's dates and windows, and the schedules that use it
    #[command(after_help = "Examples:
  dtask calendar get bank
  dtask calendar get bank -o yaml > bank.yaml   # a file for `dtask apply`")]
    Get {
        /// Calendar name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Convert iCalendar files or lists of dates into a calendar file
    #[command(after_help = "Examples:
  dtask calendar import bank holidays.ics extra.csv --covers-until 2028-12-31 > bank.yaml
  dtask calendar import freeze releases.ics --only freeze --weekdays mon-sun")]
    Import(Box<CalendarImportArgs>),
    /// Delete a calendar that no schedule uses
    #[command(after_help = "Examples:\n  dtask calendar delete bank")]
    Delete {
        /// Calendar name
        #[arg(value_name = "NAME")]
        name: String,
    },
}

impl CalendarCommand {
    pub(crate) fn run(&self, to: &ClusterTarget, out: &Printer) -> Result<(), Failure> {
        match self {
            Self::List => with_client(to, async |client| {
                let list = calls::list(client).await?;
                if list.calendars.is_empty() && out.is_table() {
                    out::note("no calendars found; `dtask apply` creates them from files");
                    return Ok(());
                }
                out.show(&list, |list| overview(&list.calendars))
            }),
            Self::Get { name } => with_client(to, async |client| {
                let calendar = calls::fetch(client, name).await?;
                out.show(&calendar.ok_or_else(|| calls::not_found(name))?, details)
            }),
            Self::Import(args) => args.run(),
            Self::Delete { name } => with_client(to, async |client| {
                out.show(&calls::delete(client, name).await?, |it| format!("{} deleted", it.name))
            }),
        }
    }
}

fn overview(calendars: &[v1::Calendar]) -> String {
    let rows = calendars.iter().map(|it| {
        [
            it.name.clone(),
            it.owner.clone(),
            weekday_ranges(&it.weekdays).join(","),
            it.date_count.to_string(),
            it.window_count.to_string(),
            covers_until(it),
            it.schedule_count.to_string(),
        ]
    });
    table(["NAME", "OWNER", "WEEKDAYS", "DATES", "WINDOWS", "COVERS UNTIL", "SCHEDULES"], rows)
}

fn covers_until(calendar: &v1::Calendar) -> String {
    match &*calendar.runs_out_after {
        "" => "forever".to_owned(),
        day if calendar.end_is_ignored => format!("{day} (not enforced until it is changed)"),
        day => day.to_owned(),
    }
}

fn details(calendar: &v1::Calendar) -> String {
    let listed = calendar.schedules.join(", ");
    let schedules = match calendar.schedule_count.saturating_sub(calendar.schedules.len() as u64) {
        0 if listed.is_empty() => "none".to_owned(),
        0 => listed,
        all if listed.is_empty() => all.to_string(),
        more => format!("{listed} and {more} more"),
    };
    let mut sections = vec![key_values([
        ("name", Some(calendar.name.clone())),
        ("owner", Some(calendar.owner.clone()).filter(|owner| !owner.is_empty())),
        ("weekdays", Some(weekday_ranges(&calendar.weekdays).join(","))),
        ("covers until", Some(covers_until(calendar))),
        ("schedules", Some(schedules)),
        ("revision", Some(calendar.revision.to_string())),
        ("updated", Some(format_time(calendar.updated_at))),
    ])];
    if !calendar.dates.is_empty() {
        let rows = ranges(&calendar.dates).into_iter().map(|it| [it.date, it.through, it.name]);
        sections.push(table(["CLOSED ON", "THROUGH", "NAME"], rows));
    }
    if !calendar.windows.is_empty() {
        let row =
            |it: &v1::ClosedWindow| [format_time(it.from), format_time(it.until), it.name.clone()];
        sections.push(table(["CLOSED FROM", "UNTIL", "NAME"], calendar.windows.iter().map(row)));
    }
    sections.join("\n\n")
}
