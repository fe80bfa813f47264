//! `dtask stats`, which shows attempt counts, wait times and durations for each time interval.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::parse_duration_ms;
use dtask_proto::json::duration;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{Printer, table};
use crate::show::tables;
use crate::task::{parse, runs};

/// `dtask stats`
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dtask stats\n  \
    dtask stats --from -7d --step 24h --by status,queue\n  \
    dtask stats --from -1h --step 1m --queue mail\n\n\
    COUNT is the number of finished attempts and skipped runs. WAITED is the average time from the \
    fire time to the first attempt, and P50 and P99 are its percentiles. RAN is the average duration \
    of an attempt, and LONGEST is the maximum.")]
pub(crate) struct StatsArgs {
    /// Start of the period, such as 2026-03-01T09:00:00Z or -12h; rounded down to the hour, or to
    /// the minute if --step is not a whole number of hours
    #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true)]
    from: String,
    /// End of the period (same format as --from) [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Interval covered by each row, counted from midnight UTC: whole hours, or whole minutes within
    /// the last 48 hours
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    step: String,
    /// Group each interval by these fields, separated by commas: status, queue
    #[arg(long, value_name = "FIELD", value_delimiter = ',', default_value = "status")]
    by: Vec<String>,
    /// Count only this queue
    #[arg(long, default_value = "", hide_default_value = true)]
    queue: String,
    /// Read from the contacted node without consulting the leader; results may be out of date
    #[arg(long)]
    stale: bool,
}

impl StatsArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let by = self.by.iter().map(|word| parse::enum_value::<v1::StatsBy>("by", Some(word)));
        let step = i64::try_from(parse_duration_ms("step", &self.step)?).unwrap_or(i64::MAX);
        let (from, to) = runs::time_range(Some(&self.from), self.to.as_ref())?;
        let request = v1::GetStatsRequest {
            from,
            to,
            step: Some(step),
            queue: self.queue.clone(),
            by: by.collect::<Result<_, _>>()?,
            stale: self.stale,
        };
        let stats = client
            .call(ResendPolicy::Read, async |mut to| to.overview.get_stats(request.clone()).await)
            .await?;
        out.check_complete(stats.partial, stats.rows.is_empty())?;
        out.show(&stats, |stats| stats_table(&stats.rows))?;
        if stats.more {
            return Err(Failure::new(
                code::REFUSED,
                "the result has too many rows, and is truncated",
            )
            .hint("use a shorter period or a larger --step"));
        }
        Ok(())
    }
}

fn stats_table(rows: &[v1::Stats]) -> String {
    let rows = rows.iter().map(|row| {
        let time = |seconds: f64| duration::format((seconds * 1_000.0).round() as i64);
        [
            tables::format_time(Some(row.at)),
            row.status.clone().unwrap_or_default(),
            row.queue.clone().unwrap_or_default(),
            row.count.to_string(),
            row.wait_mean_s.map(time).unwrap_or_default(),
            row.wait_p50_s.map(time).unwrap_or_default(),
            row.wait_p99_s.map(time).unwrap_or_default(),
            time(row.run_s / row.count as f64),
            time(row.run_s_max),
        ]
    });
    table(["FROM", "STATUS", "QUEUE", "COUNT", "WAITED", "P50", "P99", "RAN", "LONGEST"], rows)
}
