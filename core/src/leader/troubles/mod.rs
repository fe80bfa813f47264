//! Finds the troubles and faults that an operator must know about.

mod calendars;
mod compensations;
mod faults;
mod group;
mod journals;
mod notices;
mod report;
#[cfg(test)]
mod tests;
mod waiting;

pub(super) use self::faults::FaultMonitor;
pub(super) use self::notices::TroubleMonitor;
