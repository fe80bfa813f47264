//! Tests of `dtask replay`.
