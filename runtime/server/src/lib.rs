//! A node as a process, made of the parts in `dtask-runtime`.
//!
//! `http` is the door for JSON and the web page. `serve` opens a node's disks and ports and lets it
//! live, and `dev` is several of them with a worker. What must also run under madsim names no
//! process, no SQL and no socket of its own.

#[cfg(not(madsim))]
pub mod dev;
pub mod http;
pub mod serve;
