//! Workflows and dependencies between tasks (P18).

mod read;
mod steps;
mod upstreams;
pub(super) use self::read::{graph, upstreams_of, wait_for_upstream};
pub(super) use self::steps::{advance, begin, has_started_step};
pub(super) use self::upstreams::resolve_upstream;
pub(super) use self::upstreams::{
    check_upstreams, hold_for_upstreams, resolve_upstreams, resolve_upstreams_for_rerun,
    run_finished, upstream_ids,
};
