//! Draws the updates of the cluster's settings that clients send.

use dtask_core::api::{Mutation, Request};
use dtask_core::rng::Rng;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::{NotifyEvent, NotifyTargets, QuotasUpdate, SettingsUpdate, StrictDedup};
use dtask_core::{limits, namespace};

use super::config::{Config, log_uniform};
use super::names::pick;
use super::specs::draw_retention;

/// Draws a request that reads the settings, or changes some of them.
pub(super) fn draw_request(rng: &mut Rng) -> Request {
    if rng.chance(1, 8) {
        return Request::Settings { stale: rng.chance(1, 2) };
    }
    let mut url = || rng.chance(3, 4).then(|| format!("secret:hook-{}", rng.below(9)).into());
    let tasks = NotifyEvent::ALL.into_iter().filter_map(|event| Some((event, url()?))).collect();
    let (node, trouble) = (url(), url());
    let targets = NotifyTargets { tasks, node, trouble };
    let retain_ms = rng.chance(1, 3).then(|| draw_retention(rng));
    Request::Mutate(Mutation::UpdateSettings(Box::new(SettingsUpdate {
        notify: match rng.below(8) {
            0 => Some(NotifyTargets::default()),
            1..=3 => None,
            _ => Some(targets),
        },
        late_after_ms: rng.chance(1, 2).then(|| log_uniform(rng, 1_000, 10_000)),
        node_fault_after_ms: rng.chance(3, 4).then(|| log_uniform(rng, 1_000, 5_000)),
        ui_url: rng.chance(1, 3).then(|| pick(rng, &["http://ui", "http://ui/2", ""]).into()),
        retain_ms,
        retain_existing: retain_ms.is_some_and(|ms| ms != KEEP_FOREVER) && rng.chance(1, 3),
        quotas: QuotasUpdate::default(),
        trouble_after_ms: rng.chance(3, 4).then(|| log_uniform(rng, 1_000, 5_000)),
        retain_failed_ms: rng.chance(1, 3).then(|| rng.chance(3, 4).then(|| draw_retention(rng))),
        retain_audit_ms: rng.chance(1, 3).then(|| draw_retention(rng)),
    })))
}

/// Draws limits that are small enough for the workload to reach.
pub(super) fn draw_quotas(rng: &mut Rng, config: &Config) -> Request {
    let quota = |rng: &mut Rng| log_uniform(rng, limits::CLASS_COST, 16 * limits::CLASS_COST);
    let mut namespaces = Vec::new();
    for name in config.names.queues.map(namespace::of) {
        if !name.is_empty() && rng.chance(1, 2) {
            namespaces.push((name.into(), rng.chance(3, 4).then(|| quota(rng))));
        }
    }
    // Clients rely on a table with at least the capacity that the cluster was created with.
    let least = config.ended_ids_max;
    change_quotas(QuotasUpdate {
        live_tasks_max: rng.chance(1, 2).then(|| log_uniform(rng, 1, 200)),
        dedup_ids_max: rng.chance(1, 2).then(|| least + log_uniform(rng, 1, 64) - 1),
        namespace_quota: rng.chance(1, 3).then(|| quota(rng)),
        clears_namespaces: rng.chance(1, 4),
        namespaces,
        strict_dedup: None,
    })
}

/// The request that turns on `strict_dedup` for a namespace that every seed uses. It stays on, so
/// that clients can rely on it for the requests that they have in flight.
pub(super) fn enable_strict_dedup() -> Request {
    let strict_dedup = StrictDedup::new(&["team"]).ok();
    change_quotas(QuotasUpdate { strict_dedup, ..QuotasUpdate::default() })
}

/// The request that resets every limit that refuses new work.
pub(super) fn lift_quotas() -> Request {
    change_quotas(QuotasUpdate {
        live_tasks_max: Some(limits::LIVE_TASKS_MAX),
        namespace_quota: Some(limits::NAMESPACE_QUOTA),
        clears_namespaces: true,
        ..QuotasUpdate::default()
    })
}

pub(super) fn change_quotas(quotas: QuotasUpdate) -> Request {
    let update = SettingsUpdate { quotas, ..SettingsUpdate::default() };
    Request::Mutate(Mutation::UpdateSettings(Box::new(update)))
}
