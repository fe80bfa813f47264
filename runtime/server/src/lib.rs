//! The DTask scheduler node: everything around the state machine in `dtask-core`.
//!
//! `host` runs the node's event loop, and `storage` and `history` write the Raft log and the history
//! database. `edge` accepts and authenticates connections. `operations` lists the API operations,
//! `service` implements each once, `grpc` and `http` expose them, and `convert` maps their messages
//! to the types of `dtask-core`. `serve` and `dev` assemble these parts into a process, and
//! `threads` runs them on its threads.
//!
//! Modules that also run under madsim must not use processes, SQL or real sockets.

pub mod convert;
#[cfg(not(madsim))]
pub mod dev;
pub mod edge;
pub mod grpc;
pub mod history;
pub mod host;
pub mod http;
pub mod operations;
pub mod ports;
pub mod serve;
pub mod service;
pub mod storage;
pub mod threads;
