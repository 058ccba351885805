//! Turns a join token into a TLS 1.3 session. PBKDF2 derives one Ed25519 key for the coordinator and one for the
//! workers. Each side presents its key as a raw public key (RFC 7250) and accepts only the other one, so the
//! handshake proves to both that the peer has the token, which itself is never sent.
//!
//! A recording of the handshake allows no guesses at the token, because TLS 1.3 encrypts both keys. Any client sees the
//! coordinator's public key, though, and can test guesses against it. [`iterations`] makes those expensive.

use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::sync::Arc;

use aws_lc_rs::pbkdf2;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::{default_provider, sign};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName,
    Error, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::Token;
use crate::tls::VERSIONS;

/// The size of a read buffer below the session. Without one, rustls asks the socket for 4 KiB at a time.
pub const READ_BUFFER_BYTES: usize = 64 << 10;

/// The salts of the two keys.
const COORDINATOR: &[u8] = b"finetune join token: coordinator";
const WORKER: &[u8] = b"finetune join token: worker";
/// The length from which a token is taken to be random.
const LONG_TOKEN_BYTES: usize = 32;
const SHORT_TOKEN_ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();
/// What precedes the 32 bytes of an Ed25519 private key in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The coordinator's side of the handshake.
#[derive(Debug, Clone)]
pub struct TokenAcceptor(Arc<ServerConfig>);

impl TokenAcceptor {
    pub fn new(token: &Token) -> Result<Self, Error> {
        Self::with_keys(token.key(COORDINATOR)?, &*token.key(WORKER)?)
    }

    fn with_keys(own: Arc<CertifiedKey>, peer: &CertifiedKey) -> Result<Self, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(VERSIONS)?
            .with_client_cert_verifier(PinnedKey::of(peer)?)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self(Arc::new(config)))
    }

    /// Performs the handshake. A failure returns `wire`, so that the caller can let the peer read the alert.
    pub async fn accept<W: AsyncRead + AsyncWrite + Unpin>(
        &self,
        wire: W,
    ) -> Result<server::TlsStream<W>, (io::Error, W)> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.0));
        acceptor.accept(wire).into_fallible().await
    }
}

impl Token {
    /// Performs a worker's side of the handshake.
    pub async fn connect<W: AsyncRead + AsyncWrite + Unpin>(
        &self,
        wire: W,
    ) -> io::Result<client::TlsStream<W>> {
        let own = self.key(WORKER).map_err(io::Error::other)?;
        let peer = self.key(COORDINATOR).map_err(io::Error::other)?;
        connect_with_keys(own, &peer, wire).await
    }

    fn key(&self, role: &[u8]) -> Result<Arc<CertifiedKey>, Error> {
        let failed = || Error::General("cannot derive a key from the join token".to_owned());
        let mut seed = [0; 32];
        let (algorithm, secret) = (pbkdf2::PBKDF2_HMAC_SHA256, self.0.as_bytes());
        pbkdf2::derive(algorithm, iterations(secret), role, secret, &mut seed);
        let key = sign::any_eddsa_type(&[PKCS8_PREFIX, &seed].concat().into())?;
        let public = key.public_key().ok_or_else(failed)?.to_vec();
        Ok(Arc::new(CertifiedKey::new(vec![public.into()], key)))
    }
}

/// Returns the iterations of PBKDF2. A short token may be one that a person chose, so it is stretched like a password.
fn iterations(token: &[u8]) -> NonZeroU32 {
    if token.len() < LONG_TOKEN_BYTES {
        SHORT_TOKEN_ITERATIONS
    } else {
        NonZeroU32::MIN
    }
}

async fn connect_with_keys<W: AsyncRead + AsyncWrite + Unpin>(
    own: Arc<CertifiedKey>,
    peer: &CertifiedKey,
    wire: W,
) -> io::Result<client::TlsStream<W>> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(VERSIONS)
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(PinnedKey::of(peer).map_err(io::Error::other)?)
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
    config.resumption = rustls::client::Resumption::disabled();
    // The key identifies the coordinator, so its name is neither sent nor checked.
    let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(name, wire).await
}

/// Whether a handshake failed, on either side, because the two have different tokens.
pub fn is_mismatch(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(
            Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
                | Error::AlertReceived(AlertDescription::AccessDenied)
        )
    )
}

/// Accepts the peer that presents one public key, and signs the handshake with it.
#[derive(Debug)]
struct PinnedKey {
    key: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedKey {
    fn of(peer: &CertifiedKey) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self {
            key: peer.end_entity_cert()?.clone().into_owned(),
            algorithms: default_provider().signature_verification_algorithms,
        }))
    }

    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        if *presented == self.key {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = self.key.as_ref().into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// Implements the methods that rustls's two verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            _: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify(message, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for PinnedKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(last: char) -> Token {
        Token::parse(&format!("0123456789abcdef0123456789abcde{last}")).unwrap()
    }

    /// Returns the public key of `shown` with the private key of `held`.
    fn borrowed(shown: &Token, held: &Token, role: &[u8]) -> Arc<CertifiedKey> {
        let (shown, held) = (shown.key(role).unwrap(), held.key(role).unwrap());
        Arc::new(CertifiedKey::new(shown.cert.clone(), held.key.clone()))
    }

    /// Returns the errors of the coordinator and of a worker that expects the coordinator of `expected`.
    async fn errors(
        coordinator: TokenAcceptor,
        worker: Arc<CertifiedKey>,
        expected: &Token,
    ) -> [Option<io::Error>; 2] {
        let (near, far) = tokio::io::duplex(1 << 16);
        let peer = expected.key(COORDINATOR).unwrap();
        let connecting = connect_with_keys(worker, &peer, far);
        let (accepted, connected) = tokio::join!(coordinator.accept(near), connecting);
        [accepted.err().map(|(error, _)| error), connected.err()]
    }

    #[tokio::test]
    async fn equal_tokens_connect_and_both_sides_recognise_different_ones() {
        let coordinator = TokenAcceptor::new(&token('a')).unwrap();
        for (last, differs) in [('a', None), ('b', Some(true))] {
            let worker = token(last);
            for error in errors(coordinator.clone(), worker.key(WORKER).unwrap(), &worker).await {
                assert_eq!(error.as_ref().map(is_mismatch), differs, "{error:?}");
            }
        }
    }

    #[tokio::test]
    async fn each_side_needs_the_private_key_of_its_own_role() {
        let (ours, theirs) = (token('a'), token('b'));
        for worker in [
            theirs.key(WORKER).unwrap(),
            ours.key(COORDINATOR).unwrap(),
            borrowed(&ours, &theirs, WORKER),
        ] {
            let [refused, _] = errors(TokenAcceptor::new(&ours).unwrap(), worker, &ours).await;
            assert!(refused.is_some());
        }
        let worker = ours.key(WORKER).unwrap();
        let false_key = borrowed(&ours, &theirs, COORDINATOR);
        let coordinator = TokenAcceptor::with_keys(false_key, &worker).unwrap();
        let [_, refused] = errors(coordinator, worker, &ours).await;
        assert!(refused.is_some());
    }
}
