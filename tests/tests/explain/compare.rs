//! Tests of `dtask compare`.
