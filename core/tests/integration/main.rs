//! Example and property tests of `core`'s public interface.

mod calendar_fires;
mod cron_clocks;
mod cron_croner;
mod cron_expressions;
mod cron_oracle;
mod largest_entries;
mod lists;
mod schedule_decisions;
mod spec_draft;
mod two_terms;
