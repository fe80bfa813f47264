//! Tests of the log under crashes, corruption and format conversion.

mod conversion;
mod crashes;
mod damage;
mod disk;
mod model;
