//! The host on a machine of the tests' own; whole clusters in one process over loopback.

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
