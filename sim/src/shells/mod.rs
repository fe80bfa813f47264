//! Simulates a cluster that runs the production runtime (event loops, peer streams, worker
//! sessions, gRPC and HTTP) on madsim's executor and network. Authentication and connection limits
//! are compiled out.
//!
//! Disks, the history database, clocks, handlers and connections are simulated and can fail. Every
//! effect of a node and every reply to a client is checked against the invariants. A run depends
//! only on its seed.

pub mod client_checks;
pub mod clock;
pub mod cluster;
pub mod coverage;
pub mod database;
pub mod disk;
pub mod faults;
pub mod features;
pub mod http;
pub mod load;
pub mod monitor;
pub mod observed;
pub mod params;
pub mod phases;
mod pushes;
pub mod reader;
pub mod relay;
pub mod replies;
pub mod request;
pub mod run;
pub mod scheduler;
pub mod specs;
mod startup;
mod tokens;
pub mod worker;
