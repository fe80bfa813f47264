//! Who takes part: callers with their passes, workers, nodes.

mod caller;
mod difference;
mod door;
mod registry;
