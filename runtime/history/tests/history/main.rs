//! The history contract on SQLite, and the tests that are specific to SQLite.

mod cases;
mod contract;
mod id_reuse;
mod model;
mod rows;
mod sqlite;
