//! S67: a refusal for lack of room has the true figures of its limit, and a retry delay that suits
//! it.

use dtask_core::api::{Limit, Rejection, Reply};
use dtask_core::effect::Effect;
use dtask_core::state::State;

use super::{Turn, mentions};
use crate::check::{Verdict, hold};

/// The leader's history backlog at the end of its previous turn, on which requests are admitted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    backlog_bytes: Option<u64>,
}

impl Figures {
    pub(super) fn s67_refusals_are_true(&mut self, state: &State, turn: &Turn<'_>) -> Verdict {
        let live_tasks_max = state.quotas().live_tasks_max;
        let now = Self { backlog_bytes: Some(state.outbox_bytes()) };
        let before = std::mem::replace(self, now);
        let changes_settings =
            |it: &Effect| matches!(it, Effect::Reply { reply: Reply::Settings(_), .. });
        for effect in turn.effects {
            let last = match effect {
                Effect::Reply { reply: Reply::Rejected(rejection), .. } => Some(rejection),
                // The other results of a submit can be from earlier turns.
                Effect::Reply { reply: Reply::Submitted(results), .. } => {
                    results.last().and_then(|result| result.as_ref().err())
                }
                _ => None,
            };
            let Some(Rejection::Full { limit, what, retry_after_ms }) = last else { continue };
            let has_figures = match limit {
                Limit::HistoryBacklog => {
                    let is_shown = |bytes: u64| {
                        bytes > turn.backlog_limit / 4 * 3
                            && mentions(what, &format!("{} KiB", bytes >> 10))
                            && mentions(what, &format!("{} KiB", turn.backlog_limit >> 10))
                    };
                    before.backlog_bytes.is_none_or(is_shown) || is_shown(state.outbox_bytes())
                }
                Limit::LiveTasks => {
                    turn.effects.iter().any(changes_settings)
                        || mentions(what, &live_tasks_max.to_string())
                }
                _ => what.contains("namespace_quotas.") == (*limit == Limit::OwnQuota),
            };
            // Commits end an overload. The other limits last until tasks finish or are stored.
            let delays = match limit {
                Limit::Overload => 100..=100,
                Limit::Snapshot => 200..=200,
                Limit::UniqueKey => 500..=500,
                Limit::Other => 1_000..=10_000,
                Limit::HistoryBacklog | Limit::UnstoredRecords | Limit::LiveTasks => 1_000..=1_000,
                Limit::OwnQuota => 10_000..=10_000,
            };
            hold!(
                "S67",
                has_figures && delays.contains(retry_after_ms),
                "{effect:?} at {before:?}"
            );
        }
        Ok(())
    }
}
