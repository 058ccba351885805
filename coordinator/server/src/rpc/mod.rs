//! The gRPC server: access control, message validation, and conversion between protobuf messages and the
//! core's events. Protobuf types do not leave this module.

pub mod access;
pub mod admission;
pub mod auth;
mod blobs;
mod builds;
pub mod convert;
pub mod dataset;
mod file_lists;
pub mod limits;
pub mod lobby;
pub mod metrics_layer;
mod refusals;
pub mod run_service;
pub mod service;
mod session;
pub mod transport;
pub mod validate;
