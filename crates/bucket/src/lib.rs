//! Object storage: S3, Google Cloud Storage and Azure Blob Storage, through the `object_store` crate.
//!
//! [`Bucket`] reads and writes the objects below a [`Url`]. [`cache`] keeps local copies of whole objects, and
//! [`data`] reads data sets in place. This crate knows nothing about run directories.

// This dependency only selects the version of the adapter that `url` gets.
use idna_adapter as _;

mod aws;
mod azure;
pub mod cache;
mod cache_dir;
mod connection;
pub mod data;
mod error;
mod google;
mod pace;
mod patience;
mod profile;
mod runtime;
mod store;
mod strays;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod url;
mod variables;

use std::process::Command;

pub use cache_dir::writable_cache_dir;
pub use error::{Error, Kind};
pub use patience::print_outages;
pub use runtime::block_on;
pub use store::{Bucket, LocalFile, Object, Version};
pub use transport::requests_sent;
pub use url::spelling::{check_local_path, check_path_or_url};
pub use url::{Url, is_url};

/// The environment variables that hold secrets, or lead to them.
const CREDENTIALS: [&str; 16] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_TOKEN",
    "AWS_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_CONFIG_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_",
    "AWS_SSE_CUSTOMER_KEY",
    "AZURE_",
    "IDENTITY_",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_BEARER_TOKEN",
    "GOOGLE_SERVICE_ACCOUNT",
    "SERVICE_ACCOUNT",
];

/// Removes the credentials from the environment of a child process, if this process has opened a bucket.
/// Otherwise they are not meant for this program, and a script that wraps the child may need them.
pub fn withhold_credentials(command: &mut Command) {
    if !store::was_opened() {
        return;
    }
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if CREDENTIALS.iter().any(|start| text.starts_with(start)) {
            command.env_remove(&name);
        }
    }
}
