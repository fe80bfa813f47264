//! The reply to a submit, which both results and batch errors contain.

/// The cluster's acknowledgement of a submitted task.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Accepted {
    /// The id of the accepted task, or of the task that holds its unique key.
    pub id: String,
    /// False if the cluster had already accepted the same task with this id, or if another task
    /// holds its unique key.
    pub created: bool,
}
