//! Who takes part: callers with their passes, workers, nodes.

mod caller;
mod door;
mod registry;
