//! Tests of `dtask why`.
