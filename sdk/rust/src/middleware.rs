//! The types that [`Client::middleware`](crate::Client::middleware) and
//! [`Worker::middleware`](crate::Worker::middleware) pass to your middleware.

pub(crate) mod attempt;
pub(crate) mod submit;

pub use self::attempt::{NextAttempt, Output};
pub use self::submit::{NextSubmit, Submission};
pub use crate::new_task::NewTask;
