//! Nodes and workers as processes, made of the parts in `dtask-runtime`.
//!
//! `http` is the door for JSON and the web page. `serve` opens a node's disks and ports and lets it
//! live, `work` drives a worker, and `dev` is several of both. What must also run under madsim names no
//! process, no SQL and no socket of its own.

#[cfg(not(madsim))]
pub mod dev;
pub mod http;
pub mod serve;
pub mod work;
