//! Connects a node to a backend of `dtask-history`. [`thread`] drives the backend's writer with
//! retries, off the node's event loop, and [`none`] stands in when there is no database.

pub mod none;
mod retention;
pub mod thread;

pub use thread::HistoryHandle;
