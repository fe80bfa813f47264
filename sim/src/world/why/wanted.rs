//! S82: the details that the rows call for, and whether the claims of a span have them.

use dtask_core::state::SlotHolder;
use dtask_explain::why::{Caveat, Claim, LineClaim};

/// Something that the claims of a span must say.
#[derive(Debug)]
pub(super) enum Detail {
    Pause {
        by: Option<Box<str>>,
        note: Box<str>,
    },
    Upstream(Box<str>),
    Holder(SlotHolder),
    AllSlotsTaken(u32),
    /// The queue's concurrency limit, or that none is given.
    Limit(Option<u32>),
    /// Whether higher priorities, a reservation and silent workers are named.
    Others([bool; 3]),
    /// The span's caveat, or that it has none.
    Caveat(Option<Caveat>),
}

impl Detail {
    pub(super) fn is_in(&self, claims: &[Claim]) -> bool {
        let says = |wanted: &dyn Fn(&LineClaim) -> bool| {
            claims.iter().any(|it| matches!(it, Claim::Line(claim) if wanted(claim)))
        };
        match self {
            Self::Pause { by, note } => claims.iter().any(|it| {
                matches!(it, Claim::Pause { by: actor, note: text, .. } if (actor, text) == (by, note))
            }),
            Self::Upstream(id) => {
                claims.iter().any(|it| matches!(it, Claim::Upstreams(all) if all.contains(id)))
            }
            Self::Holder(holder) => says(&|it| it.holders().contains(holder)),
            Self::AllSlotsTaken(all) => says(&|it| {
                matches!(it, LineClaim::SlotsTaken { used, limit, .. } if [used, limit] == [all; 2])
            }),
            Self::Limit(most) => {
                says(&|it| matches!(it, LineClaim::QueueLimit { limit, .. } if limit == most))
            }
            Self::Caveat(caveat) => {
                let found = claims.iter().find(|it| matches!(it, Claim::Caveat(_)));
                found == caveat.map(Claim::Caveat).as_ref()
            }
            Self::Others(named) => {
                let priority = says(&|it| matches!(it, LineClaim::Priority(_)));
                let reserved = says(&|it| matches!(it, LineClaim::ReservedFor(_)));
                *named == [priority, reserved, says(&|it| matches!(it, LineClaim::SilentWorker(_)))]
            }
        }
    }
}
