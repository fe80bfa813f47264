//! The history contract on PostgreSQL, and the tests that are specific to PostgreSQL.

mod cases;
mod contract;
mod copy;
mod deployments;
mod encodings;
mod id_reuse;
mod indexes;
mod libpq;
mod model;
mod postgres;
mod rows;
mod timeline;
mod tls;
