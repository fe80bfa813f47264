//! Tests of `dtask audit`.
