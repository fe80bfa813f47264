//! Draws the updates of the cluster's settings that clients send.

use dtask_core::api::{Mutation, Request};
use dtask_core::rng::Rng;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::{NotifyEvent, NotifyTargets, SettingsUpdate};

use super::config::log_uniform;
use super::names::pick;
use super::specs::draw_retention;

/// Draws a request that reads the settings, or changes some of them.
pub(super) fn draw_request(rng: &mut Rng) -> Request {
    if rng.chance(1, 8) {
        return Request::Settings { stale: rng.chance(1, 2) };
    }
    let mut url = || rng.chance(3, 4).then(|| format!("secret:hook-{}", rng.below(9)).into());
    let tasks = NotifyEvent::ALL.into_iter().filter_map(|event| Some((event, url()?))).collect();
    let targets = NotifyTargets { tasks, node: url() };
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
    })))
}
