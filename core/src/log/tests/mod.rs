//! Tests of the log under crashes, corruption and format conversion.

mod conversion;
mod corruption;
mod crashes;
mod disk;
mod model;
