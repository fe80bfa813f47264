//! Converts between the API's protobuf messages and the requests, views and rejections of
//! `dtask_core`. gRPC, HTTP and the CLI all use these functions, so they cannot drift apart.

pub mod calendars;
pub(crate) mod check;
pub mod edit;
pub(crate) mod error_group;
pub(crate) mod grant;
pub mod history_lag;
pub mod keys;
pub mod limits;
pub mod new_payload;
pub mod outcome;
#[cfg(all(test, not(madsim)))]
mod payload_tests;
mod rejection;
mod scalars;
pub mod spec;
mod steps;
mod task_options;
pub mod trace;
pub mod views;
mod waits;
pub use history_lag::{HISTORY_LAG_HINT, history_lag_message};
pub use outcome::failure_text;
pub use rejection::rejected;
