//! Tests of whole clusters in one process over loopback, and of the host's event loop.

mod cluster;
mod dev;
mod edits;
mod events;
mod finding;
mod fires;
mod health;
mod history;
mod host;
mod lists;
mod many;
mod nodes;
mod overview;
mod reruns;
mod retries;
mod schedules;
mod standards;
mod streams;
mod surface;
mod workers;
