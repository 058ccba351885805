//! Duplicates and groups stay on one side of a split.
