//! One run from its directory to its end. A job performs several runs if it has trials, candidates or a teacher.

pub(crate) mod active;
pub(crate) mod assemble;
pub mod ending;
pub(crate) mod open;
pub mod spec;
