//! Tests of `dtask forecast`.
