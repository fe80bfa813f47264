//! Tests of `dtask why`, `audit`, `forecast`, `replay` and `cron compare` on real processes.
#![cfg(not(madsim))]

mod audit;
mod compare;
mod forecast;
mod replay;
mod why;
