//! Applies the committed entries of a recorded log again.
