//! The figures at the end of a run, and what qualifies them.
