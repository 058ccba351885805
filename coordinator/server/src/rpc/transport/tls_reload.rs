//! Reloads the server's TLS certificates. The files are read for each new connection, so a renewed
//! certificate takes effect without closing open connections.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Error, anyhow};
use common::tls::{TlsBytes, TlsFiles};
use sha2::{Digest, Sha256};
use tokio_rustls::rustls::ServerConfig;

#[derive(Debug)]
pub(in crate::rpc) struct TlsReloader {
    files: TlsFiles,
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    /// The digest of the files' contents at the last read, whether or not they were valid.
    seen: [u8; 32],
}

impl TlsReloader {
    pub(in crate::rpc) fn new(files: TlsFiles) -> Result<Self, Error> {
        let bytes = files.read()?;
        let (config, seen) = (server(&files, &bytes)?, bytes.digest());
        let loaded = Mutex::new(Loaded { config, seen });
        Ok(Self { files, loaded })
    }

    /// Returns the TLS configuration for a new handshake. The files are read every time, which costs less
    /// than the handshake and cannot miss a change because of coarse timestamps, symlinks or lost
    /// notifications. If the files are invalid, logs one warning and keeps the previous configuration.
    pub(in crate::rpc) fn current(&self) -> Arc<ServerConfig> {
        let read = self.files.read();
        let seen = match &read {
            Ok(bytes) => bytes.digest(),
            Err(error) => Sha256::digest(error.to_string()).into(),
        };
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if seen != loaded.seen {
            loaded.seen = seen;
            let read = read.map_err(Error::from);
            match read.and_then(|bytes| server(&self.files, &bytes)) {
                Ok(config) => {
                    loaded.config = config;
                    let path = self.files.cert.display();
                    tracing::info!(target: "coordinator::rpc::transport::tls_reload", "the certificate in {path} was renewed");
                }
                Err(error) => tracing::warn!(target: "coordinator::rpc::transport::tls_reload",
                    "the certificate in use is kept, because the new one cannot be used: {error}"
                ),
            }
        }
        Arc::clone(&loaded.config)
    }
}

fn server(files: &TlsFiles, bytes: &TlsBytes) -> Result<Arc<ServerConfig>, Error> {
    files.identity(bytes)?.server().map_err(|error| {
        anyhow!("the files of --tls-cert, --tls-key and --tls-ca cannot be used: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &std::path::Path) -> TlsFiles {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let files = TlsFiles {
            cert: folder.join("cert.pem"),
            key: folder.join("key.pem"),
            ca: folder.join("ca.pem"),
        };
        std::fs::write(&files.cert, made.cert.pem()).unwrap();
        std::fs::write(&files.ca, made.cert.pem()).unwrap();
        std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        files
    }

    #[test]
    fn a_change_is_taken_over_at_once_and_a_broken_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let files = write(folder.path());
        let reloader = TlsReloader::new(files.clone()).unwrap();
        let first = reloader.current();
        assert!(Arc::ptr_eq(&first, &reloader.current()));

        let key = std::fs::read(&files.key).unwrap();
        write(folder.path());
        let renewed_key = std::fs::read(&files.key).unwrap();
        // Simulate a renewal in progress: the certificate is new, but the key is still the old one.
        std::fs::write(&files.key, key).unwrap();
        assert!(Arc::ptr_eq(&first, &reloader.current()));
        std::fs::remove_file(&files.key).unwrap();
        assert!(Arc::ptr_eq(&first, &reloader.current()));
        std::fs::write(&files.key, renewed_key).unwrap();
        let second = reloader.current();
        assert!(!Arc::ptr_eq(&first, &second));
        assert!(Arc::ptr_eq(&second, &reloader.current()));
    }
}
