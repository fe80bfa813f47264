//! The client API of a node: requests, replies, rejections and the views that replies carry.

mod causes;
mod doctor;
mod error_pattern;
mod failures;
mod mutation;
mod rejection;
mod reply;
mod request;
mod resend;
mod status;
mod thresholds;
mod trouble;

pub use crate::state::{DuePosition, QueueView};
pub use causes::CauseView;
pub use doctor::{ClusterHealth, Finding, NodeHealth, is_history_late};
pub use error_pattern::{error_group, pattern};
pub use failures::{FailingType, RecentFailures};
pub use mutation::{ArchivedTask, BackfillRange, Event, EventOutcome, ExpectedVersion, Mutation};
pub use rejection::{Limit, Rejection};
pub use reply::{Accepted, Joined, Reply};
pub use request::{MembershipRequest, Request, Requester, TaskFilter};
pub use resend::{ResendVerdict, StoredId};
pub use status::{ClusterView, NodeView, WorkerView};
pub use trouble::{AffectedTask, Trouble, TroubleCause, TroubleKind};
