//! Generates the random task specs that simulated clients submit, as protobuf messages.

use bytes::Bytes;
use dtask_core::rng::Rng;
use dtask_proto::v1;

use crate::world::config::log_uniform;

/// The task types of the workload. The last one is for the liveness phase.
pub(super) const KINDS: [&str; 4] = ["alpha", "beta", "gamma", "fresh"];

/// The timing of a generated task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    Now,
    /// Runs once, from 1 s before to 5 s after this time, in microseconds since the Unix epoch.
    About(i64),
    /// Runs on an interval or a cron schedule. An interval may start at this time.
    Recurring(i64),
}

/// Generates the spec of a client's task. `client` and `number` form its id.
pub fn draw(
    rng: &mut Rng,
    client: usize,
    number: u64,
    payload_max: u64,
    when: When,
) -> v1::TaskSpec {
    let size = log_uniform(rng, 1, payload_max) as usize;
    let mut spec = v1::TaskSpec {
        id: format!("c{client}-{number}"),
        r#type: KINDS[rng.below(3) as usize].to_owned(),
        payload: Bytes::from(format!("\"{}\"", "x".repeat(size))),
        queue: if rng.chance(1, 4) { "other" } else { "" }.to_owned(),
        priority: Some(rng.below(10) as u32),
        max_retries: Some(rng.below(4) as u32),
        backoff: if rng.chance(1, 2) { v1::Backoff::Fixed } else { v1::Backoff::Exponential }
            as i32,
        backoff_base: Some(log_uniform(rng, 10, 1_000) as i64),
        backoff_max: Some(4_000),
        timeout: Some(log_uniform(rng, 1_000, 10_000) as i64),
        ..v1::TaskSpec::default()
    };
    match when {
        When::Now => {}
        When::About(wall) => spec.at = Some(wall + rng.below(6_000_000) as i64 - 1_000_000),
        When::Recurring(wall) => recur(rng, wall, &mut spec),
    }
    spec
}

fn recur(rng: &mut Rng, wall: i64, spec: &mut v1::TaskSpec) {
    let zone = if rng.chance(1, 2) { "UTC" } else { "Europe/Paris" };
    match rng.below(4) {
        0 | 1 => {
            spec.every = Some(1_000 * (1 + rng.below(5)) as i64);
            spec.starts_at = rng.chance(2, 3).then_some(wall);
        }
        2 => spec.cron_expr = format!("*/{} * * * * *", [1, 2, 5][rng.below(3) as usize]),
        _ => spec.cron_expr = format!("*/{} * * * *", 1 + rng.below(2)),
    }
    if !spec.cron_expr.is_empty() {
        spec.timezone = zone.to_owned();
    }
    spec.misfire = if rng.chance(1, 2) { v1::Misfire::Skip } else { v1::Misfire::FireOnce } as i32;
    spec.overlap = 1 + rng.below(7) as i32;
    spec.catch_up = Some(log_uniform(rng, 1_000, 86_400_000) as i64);
}

/// The spec of a task that is submitted in the liveness phase, after all faults have healed.
pub fn fresh(number: usize) -> v1::TaskSpec {
    v1::TaskSpec {
        id: format!("fresh-{number}"),
        r#type: KINDS[3].to_owned(),
        payload: Bytes::from_static(b"\"fresh\""),
        queue: "fresh".to_owned(),
        priority: Some(9),
        max_retries: Some(3),
        backoff: v1::Backoff::Fixed as i32,
        backoff_base: Some(100),
        backoff_max: Some(100),
        timeout: Some(10_000),
        ..v1::TaskSpec::default()
    }
}
