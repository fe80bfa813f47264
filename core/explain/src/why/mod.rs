//! Explains a run from its history rows.
