//! `dtask fires`: what runs next, on the clocks of each schedule.

use clap::Args;
use dtask_core::client::Repeat;
use dtask_core::spec::text::parse_duration_ms;
use dtask_core::time::Timestamp;
use dtask_proto::v1::{self, FireMark};
use dtask_runtime::api::when;

use crate::calls::Calls;
use crate::cluster;
use crate::fail::Failure;
use crate::show::out::{self, Out, table};
use crate::show::{tables, times};
use crate::task::runs;

/// `dtask fires`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask fires\n  dtask fires nightly-report --from 2026-03-28T00:00:00Z --page-size 3"
)]
pub(crate) struct FiresArgs {
    /// Only of these tasks
    #[arg(value_name = "ID")]
    tasks: Vec<String>,
    /// Not before this moment: a time, or +12h for how far ahead
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Only before this moment
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Count them instead, for each stretch of this length: 1m, 1h
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["tasks", "page_size", "page_token"])]
    step: Option<String>,
    /// At most this many
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    page_size: u32,
    /// Go on where an earlier list ended
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    page_token: String,
    /// Ask one node, which may lag behind
    #[arg(long)]
    stale: bool,
}

impl FiresArgs {
    /// Lists them.
    ///
    /// # Errors
    /// Invalid options, or what the cluster refused.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        let (from, to) =
            (runs::moment("from", self.from.as_ref())?, runs::moment("to", self.to.as_ref())?);
        if let Some(step) = &self.step {
            let step = Some(i64::try_from(parse_duration_ms("step", step)?).unwrap_or(i64::MAX));
            let request = v1::CountFiresRequest { from, to, step, stale: self.stale };
            return count(calls, out, request).await;
        }
        let request = v1::ListFiresRequest {
            from,
            to,
            task_id: self.tasks.clone(),
            page_size: Some(self.page_size),
            page_token: self.page_token.clone(),
            stale: self.stale,
        };
        let list = calls
            .call(Repeat::Read, async |mut to| to.overview.list_fires(request.clone()).await)
            .await?;
        out.show(&list, |list| fires(&list.fires, when::now()))?;
        if out.is_table() && list.partial {
            out::note("note: there are so many schedules that some of that time are missing");
        }
        runs::rest(out, false, &list.next_page_token);
        cluster::say_paused(calls, out).await;
        Ok(())
    }
}

/// Shows the stretches in which something fires.
async fn count(calls: &Calls, out: &Out, request: v1::CountFiresRequest) -> Result<(), Failure> {
    let counted =
        calls.call(Repeat::Read, async |mut to| to.overview.count_fires(request).await).await?;
    out.show(&counted, |counted| {
        let stretches = (0..).zip(&counted.counts).filter(|(_, count)| **count > 0);
        let begin = |place: i64| counted.from + place * counted.step * 1_000;
        let rows =
            stretches.map(|(place, count)| [tables::when(Some(begin(place))), count.to_string()]);
        table(["FROM", "FIRES"], rows)
    })?;
    if out.is_table() && counted.partial {
        out::note("note: there are so many schedules that these counts are too low");
    }
    Ok(())
}

fn fires(fires: &[v1::Fire], now: Timestamp) -> String {
    let rows = fires.iter().map(|fire| {
        let local = format!("{} {}", fire.local.replace('T', " "), fire.abbreviation);
        let at = fire.at.map(|at| times::distance(now, at)).unwrap_or_default();
        [at, local, fire.task_id.clone(), clocks(fire)]
    });
    table(["RUNS", "LOCAL TIME", "TASK", "CLOCKS"], rows)
}

/// What a change of the clocks makes of a fire time.
fn clocks(fire: &v1::Fire) -> String {
    let minute = |local: &str| local.get(11..16).unwrap_or(local).to_owned();
    let (shown, named) = (minute(&fire.local), fire.named.as_deref().map(minute));
    match fire.mark() {
        FireMark::Unspecified => String::new(),
        FireMark::Moved => {
            let named = named.unwrap_or_default();
            format!("{named} does not exist: runs {shown} {}", fire.abbreviation)
        }
        FireMark::FirstPass => format!("{shown} comes twice: runs on the first pass"),
        FireMark::SecondPass => format!("{shown} comes twice: runs on the second pass"),
        FireMark::Skipped => format!("{shown} does not exist: does not run"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nights_on_which_clocks_change_are_told_in_words() {
        let fire = |mark: FireMark, local: &str| v1::Fire {
            local: local.to_owned(),
            abbreviation: "CEST".to_owned(),
            mark: mark.into(),
            named: Some("2026-03-29T02:30:00".to_owned()).filter(|_| mark == FireMark::Moved),
            ..v1::Fire::default()
        };
        let moved = fire(FireMark::Moved, "2026-03-29T03:00:00");
        assert_eq!(clocks(&moved), "02:30 does not exist: runs 03:00 CEST");
        let first = fire(FireMark::FirstPass, "2026-10-25T02:30:00");
        assert_eq!(clocks(&first), "02:30 comes twice: runs on the first pass");
        assert_eq!(clocks(&fire(FireMark::Unspecified, "2026-10-26T02:30:00")), "");
    }
}
