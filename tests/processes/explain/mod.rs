//! Tests of `dtask why`, `audit`, `forecast`, `replay` and `cron compare`, and of every task field, on
//! real processes.

mod audit;
mod compare;
mod fields;
mod forecast;
mod replay;
mod why;
