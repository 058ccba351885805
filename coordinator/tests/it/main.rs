//! Integration tests of the coordinator: consistency with `deploy/`, backward compatibility, scaling to large
//! data sets, and untrusted input.

mod deploy;
mod released;
mod scale;
mod untrusted_input;
