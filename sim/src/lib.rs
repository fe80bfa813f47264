//! A deterministic simulator of whole DTask clusters. It injects faults (`world`), checks
//! invariants (`check`) and reports each failure as a seed that repeats it. See
//! docs/internals/simulation.md.
//!
//! Under `--cfg madsim`, the module `shells` runs the real I/O hosts as a simulated cluster.

// The madsim build uses only parts of these two modules. Unless they are public, the compiler
// generates no code for the rest, which saves minutes.
#[cfg(madsim)]
#[allow(unused, unreachable_pub)]
mod check;
#[cfg(madsim)]
#[allow(unused, unreachable_pub)]
mod world;

#[cfg(not(madsim))]
pub mod check;
#[cfg(not(madsim))]
pub mod cli;
#[cfg(not(madsim))]
pub mod mutants;
#[cfg(not(madsim))]
pub mod recording;
#[cfg(not(madsim))]
pub mod run;
#[cfg(not(madsim))]
pub mod scopes;
#[cfg(madsim)]
pub mod shells;
#[cfg(not(madsim))]
pub mod world;
