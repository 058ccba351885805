//! Mutual TLS between the coordinator and the workers: loads a certificate, its private key and the CA
//! certificates, and builds the rustls configuration for either side. The callers open the connections, and
//! decide who needs TLS and when to reload the files.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};

/// The only ALPN protocol offered: HTTP/2, which gRPC uses (RFC 7540, section 3.1).
const ALPN: &[u8] = b"h2";
/// Only TLS 1.3 is enabled. Both ends come from the same build, so no older version is needed.
pub(crate) const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
const MAX_FILE_BYTES: u64 = 1 << 20;

/// An error in the certificate, key or CA file. Each message names the file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// The paths of the PEM files for mutual TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain, leaf first, without the CA certificate.
    pub cert: PathBuf,
    /// The private key of the leaf certificate.
    pub key: PathBuf,
    /// The CA certificates that verify the peer's certificate.
    pub ca: PathBuf,
}

#[derive(Debug)]
pub struct TlsIdentity {
    provider: Arc<CryptoProvider>,
    own: Arc<SingleCertAndKey>,
    authorities: Arc<RootCertStore>,
}

/// The unparsed contents of the [`TlsFiles`]. It has no `Debug`, which would show the key.
pub struct TlsBytes {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

impl TlsBytes {
    pub fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        for part in [&self.cert, &self.key, &self.ca] {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        hash.finalize().into()
    }
}

impl TlsFiles {
    pub fn read(&self) -> Result<TlsBytes, TlsError> {
        Ok(TlsBytes {
            cert: read(&self.cert, "--tls-cert")?,
            key: read(&self.key, "--tls-key")?,
            ca: read(&self.ca, "--tls-ca")?,
        })
    }

    pub fn identity(&self, bytes: &TlsBytes) -> Result<TlsIdentity, TlsError> {
        let chain = certificates(&self.cert, "--tls-cert", &bytes.cert)?;
        let key = PrivateKeyDer::from_pem_slice(&bytes.key)
            .map_err(|_| unusable(&self.key, "--tls-key", "contains no private key in PEM"))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let own = CertifiedKey::from_der(chain, key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => TlsError(format!(
                "the key in {} of --tls-key is not that of the certificate in {} of --tls-cert",
                self.key.display(),
                self.cert.display()
            )),
            rustls::Error::InvalidCertificate(error) => {
                let reason = format!("contains an unusable certificate: {error}");
                unusable(&self.cert, "--tls-cert", &reason)
            }
            error => {
                let reason = format!("contains an unusable key: {error}");
                unusable(&self.key, "--tls-key", &reason)
            }
        })?;
        let mut authorities = RootCertStore::empty();
        for authority in certificates(&self.ca, "--tls-ca", &bytes.ca)? {
            authorities.add(authority).map_err(|error| {
                let reason = format!("contains an unusable certificate: {error}");
                unusable(&self.ca, "--tls-ca", &reason)
            })?;
        }
        let authorities = Arc::new(authorities);
        if has_expired(&own.cert[0], &authorities, &provider) {
            let reason = "has expired; renew it, or correct this machine's clock";
            return Err(unusable(&self.cert, "--tls-cert", reason));
        }
        Ok(TlsIdentity {
            provider,
            own: Arc::new(own.into()),
            authorities,
        })
    }

    pub fn load(&self) -> Result<TlsIdentity, TlsError> {
        self.identity(&self.read()?)
    }
}

impl TlsIdentity {
    /// Builds the coordinator's TLS configuration, which accepts only clients with a certificate signed by
    /// one of the CAs.
    pub fn server(&self) -> Result<Arc<ServerConfig>, String> {
        let verifier = WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&self.authorities),
            Arc::clone(&self.provider),
        )
        .build()
        .map_err(|error| error.to_string())?;
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(VERSIONS)
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.own.clone());
        config.alpn_protocols = vec![ALPN.to_vec()];
        // A resumed session would skip the verification of the client's certificate.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Builds a worker's TLS configuration. The worker presents its certificate, and accepts only a
    /// coordinator whose certificate one of the CAs signed for the server name.
    pub fn client(&self) -> Result<Arc<ClientConfig>, String> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(VERSIONS)
            .map_err(|error| error.to_string())?
            .with_root_certificates(Arc::clone(&self.authorities))
            .with_client_cert_resolver(self.own.clone());
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Arc::new(config))
    }
}

/// Whether a peer would refuse `leaf` for its age. The dates are checked before the issuer, which may be any.
fn has_expired(
    leaf: &CertificateDer<'_>,
    authorities: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> bool {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(authorities), Arc::clone(provider));
    verifier.build().is_ok_and(|verifier| {
        matches!(
            verifier.verify_client_cert(leaf, &[], UnixTime::now()),
            Err(rustls::Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. }
            ))
        )
    })
}

fn unusable(path: &Path, flag: &str, reason: &str) -> TlsError {
    TlsError(format!("{} of {flag} {reason}", path.display()))
}

fn read(path: &Path, flag: &'static str) -> Result<Vec<u8>, TlsError> {
    let name = path.display();
    let refuse = |error| TlsError(format!("cannot read {name} of {flag}: {error}"));
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(refuse)?;
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(refuse)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        let reason = "is larger than 1 MiB, which is too large for a PEM file";
        return Err(unusable(path, flag, reason));
    }
    Ok(bytes)
}

fn certificates(
    path: &Path,
    flag: &'static str,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(bytes)
        .collect::<Result<_, _>>()
        .map_err(|error| unusable(path, flag, &format!("is not valid PEM: {error}")))?;
    if found.is_empty() {
        return Err(unusable(path, flag, "contains no certificate in PEM"));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Generates a self-signed certificate and its private key, in PEM.
    fn pair() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn an_error_names_the_file_and_its_flag() {
        let folder = tempfile::tempdir().unwrap();
        let put = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let ((cert, key), (_, other_key)) = (pair(), pair());
        let sound = TlsFiles {
            cert: put("cert.pem", &cert),
            key: put("key.pem", &key),
            ca: put("ca.pem", &cert),
        };
        let identity = sound.load().unwrap();
        assert!(identity.server().is_ok() && identity.client().is_ok());

        let changed = |change: &dyn Fn(&mut TlsFiles)| {
            let mut files = sound.clone();
            change(&mut files);
            files.load().unwrap_err().to_string()
        };
        let text = put("text.pem", "not a certificate");
        let broken = put(
            "broken.pem",
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        );
        let other = put("other.pem", &other_key);
        let large = put("large.pem", &"x".repeat(2 << 20));
        let mut past = rcgen::CertificateParams::default();
        past.not_after = rcgen::date_time_ymd(2021, 1, 1);
        let expired = past.self_signed(&rcgen::KeyPair::from_pem(&key).unwrap());
        let expired = put("expired.pem", &expired.unwrap().pem());
        let missing = folder.path().join("missing.pem");
        #[rustfmt::skip]
        let refused = [
            (changed(&|f| f.cert = missing.clone()), &missing, "--tls-cert"),
            (changed(&|f| f.key = missing.clone()), &missing, "--tls-key"),
            (changed(&|f| f.ca = missing.clone()), &missing, "--tls-ca"),
            (changed(&|f| f.cert = text.clone()), &text, "--tls-cert"),
            (changed(&|f| f.cert = broken.clone()), &broken, "--tls-cert"),
            (changed(&|f| f.cert = expired.clone()), &expired, "--tls-cert has expired"),
            (changed(&|f| f.ca = broken.clone()), &broken, "--tls-ca"),
            (changed(&|f| f.key = text.clone()), &text, "--tls-key"),
            (changed(&|f| f.key = f.cert.clone()), &sound.cert, "--tls-key"),
            (changed(&|f| f.cert = f.key.clone()), &sound.key, "--tls-cert"),
            (changed(&|f| f.ca = f.key.clone()), &sound.key, "--tls-ca"),
            (changed(&|f| f.ca = large.clone()), &large, "--tls-ca"),
            (changed(&|f| f.key = other.clone()), &other, "--tls-key is"),
        ];
        for (message, file, flag) in refused {
            assert!(message.contains(&file.display().to_string()), "{message}");
            assert!(message.contains(flag), "{message}");
            assert!(!message.contains('\n'), "{message}");
        }
    }
}
