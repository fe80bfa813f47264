//! Checks of the source tree, the dependencies and the docs. They start no node.

mod architecture;
mod builds;
mod dependencies;
mod docs;
mod interface;
mod roles;
mod rules;
mod tidy;
