//! What commands print.

mod others;
pub(super) mod out;
pub(super) mod tables;
pub(super) mod times;
