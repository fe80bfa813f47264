//! The client API of a node: requests, replies, rejections and the views that replies carry.

mod alike;
mod doctor;
mod failures;
mod mutation;
mod refusal;
mod reply;
mod request;
mod standing;
mod trouble;

pub use crate::state::{Moment, QueueView};
pub use alike::pattern;
pub use doctor::{Ailment, NodeSigns, Signs, is_history_late};
pub use failures::{FailingType, RecentFailures};
pub use mutation::{Mutation, Seen, StoredTask, Stretch};
pub use refusal::Rejection;
pub use reply::{Accepted, Joined, ProgressView, Reply};
pub use request::{MemberWish, Request, TaskFilter};
pub use standing::{ClusterView, NodeView, WorkerView};
pub use trouble::{AffectedTask, Trouble, TroubleKind};
