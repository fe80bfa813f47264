//! The `dtask queue limit` command.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::limits::BURST_MAX;
use dtask_core::spec::Rate;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::Printer;

#[derive(Debug, Args)]
pub(crate) struct LimitArgs {
    /// Queue name
    name: String,
    /// Maximum number of attempts running at once; `none` removes the limit
    #[arg(long, value_name = "N|none", value_parser = most)]
    concurrency: Option<LimitArg>,
    /// Maximum rate at which attempts start, such as 100/1m. Starts are spaced evenly and
    /// include retries; `none` removes the limit
    #[arg(long, value_name = "N/DURATION|none", value_parser = rate)]
    rate: Option<RateArg>,
    /// Maximum number of runs with the same concurrency key (a task's --key) running at once,
    /// initially 1; `none` removes the limit, and keys are still served round-robin
    #[arg(long, value_name = "N|none", value_parser = most)]
    per_key: Option<LimitArg>,
    /// Maximum rate at which attempts with the same concurrency key start, such as 10/1m; `none`
    /// removes the limit
    #[arg(long, value_name = "N/DURATION|none", value_parser = rate)]
    key_rate: Option<RateArg>,
    /// Number of attempts that --rate and --key-rate let start at once after an idle time,
    /// initially 1
    #[arg(long, value_name = "N|none", value_parser = burst)]
    burst: Option<LimitArg>,
    /// Start the runs of each concurrency key in the order of their submission, and none while an
    /// earlier one waits for a retry; `--ordered=false` turns this off
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    ordered: Option<bool>,
}

/// The value of a limit option. `None` removes the limit.
#[derive(Clone, Copy, Debug)]
struct LimitArg(Option<u32>);

fn most(text: &str) -> Result<LimitArg, String> {
    match text {
        "none" => Ok(LimitArg(None)),
        "0" => Err("the minimum is 1; to stop a queue, run `dtask queue pause NAME`".into()),
        _ => match text.parse() {
            Ok(most) => Ok(LimitArg(Some(most))),
            Err(_) => Err("expected a number such as 5, or `none`".into()),
        },
    }
}

/// The value of `--rate`. `None` removes the limit.
#[derive(Clone, Debug)]
struct RateArg(Option<String>);

fn rate(text: &str) -> Result<RateArg, String> {
    if text == "none" {
        return Ok(RateArg(None));
    }
    match Rate::parse("rate", text) {
        Ok(rate) => Ok(RateArg(Some(rate.to_string()))),
        Err(wrong) => {
            Err(format!("{}; {}; pass `none` to remove the limit", wrong.detail, wrong.hint))
        }
    }
}

fn burst(text: &str) -> Result<LimitArg, String> {
    let burst = most(text).ok().filter(|LimitArg(burst)| burst.is_none_or(|it| it <= BURST_MAX));
    burst.ok_or_else(|| format!("expected a number from 1 to {BURST_MAX}, or `none`"))
}

impl LimitArgs {
    pub(super) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let Self { name, concurrency, rate, per_key, key_rate, burst, ordered } = self;
        let removed = [
            ("concurrency", matches!(concurrency, Some(LimitArg(None)))),
            ("rate", matches!(rate, Some(RateArg(None)))),
            ("per_key", matches!(per_key, Some(LimitArg(None)))),
            ("key_rate", matches!(key_rate, Some(RateArg(None)))),
            ("burst", matches!(burst, Some(LimitArg(None)))),
        ];
        let removed = removed.iter().filter(|(_, removed)| *removed);
        let request = v1::LimitQueueRequest {
            name: name.clone(),
            concurrency: concurrency.and_then(|LimitArg(most)| most),
            rate: rate.clone().and_then(|RateArg(rate)| rate),
            per_key: per_key.and_then(|LimitArg(most)| most),
            key_rate: key_rate.clone().and_then(|RateArg(rate)| rate),
            burst: burst.and_then(|LimitArg(most)| most),
            ordered: *ordered,
            reset: removed.map(|(name, _)| (*name).to_owned()).collect(),
        };
        let queue = client
            .call(ResendPolicy::SameId, async |mut to| to.queues.limit_queue(request.clone()).await)
            .await?;
        out.show(&queue, describe_limits)
    }
}

fn describe_limits(queue: &v1::Queue) -> String {
    let limits = [
        queue.concurrency.map(|most| format!("concurrency limit {most}")),
        queue.rate.as_ref().map(|rate| format!("rate limit {rate}")),
        match queue.per_key {
            Some(1) => None,
            Some(most) => Some(format!("per-key limit {most}")),
            None => Some("no per-key limit (keys are served round-robin)".to_owned()),
        },
        queue.key_rate.as_ref().map(|rate| format!("rate limit {rate} for each key")),
        queue.burst.map(|burst| match queue.rate.is_some() || queue.key_rate.is_some() {
            true => format!("burst {burst}"),
            false => format!("burst {burst} (no effect without --rate or --key-rate)"),
        }),
        queue.ordered.then(|| "runs of a key start in order".to_owned()),
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    if limits.is_empty() {
        return format!("queue {} has no concurrency or rate limit", queue.name);
    }
    format!("queue {}: {}; {} running now", queue.name, limits.join(", "), queue.running)
}
