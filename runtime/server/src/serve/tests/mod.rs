//! Tests of whole clusters in one process over loopback, and of the host's event loop.

mod audit_table;
mod bulk;
mod cluster;
mod dev;
mod edits;
mod events;
mod fires;
mod health;
mod history;
mod host;
mod http;
mod lists;
mod nodes;
mod overview;
mod queue_counts;
mod reruns;
mod resends;
mod retries;
mod schedules;
mod search;
mod standards;
mod streams;
mod threads;
mod workers;
