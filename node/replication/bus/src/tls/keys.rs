//! Derives the TLS key pair from the cluster secret.
//!
//! Every node that knows the secret has the same private key and accepts only the matching public
//! key. There are no certificates to issue, distribute, store or renew, and no validity period that
//! depends on a clock. The key is presented as a raw public key (RFC 7250).

use std::sync::Arc;

use hkdf::Hkdf;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use sha2::{Digest as _, Sha256};

use crate::secret::Secret;

/// HKDF label. Any other use of the secret must use a different one.
const HKDF_LABEL: &[u8] = b"quoris bus ed25519 1";
/// Error for a peer that presents a different key.
const WRONG_SECRET: &str = "the cluster secret is wrong";
/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Mutual TLS configurations for both ends of a connection.
pub struct BusKeys {
    /// Derived from the public key. A client sends it as the server name (SNI), by which a server
    /// with several secrets selects the key.
    pub name: String,
    /// For outgoing connections.
    pub client: Arc<ClientConfig>,
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
}

impl BusKeys {
    /// Derives the configurations, which are the same on all nodes with this secret.
    pub(crate) fn from_secret(secret: &Secret) -> Self {
        let provider = Arc::new(provider());
        let key = shared_key(secret);
        let public_key = key.cert[0].clone();
        let digest = Sha256::digest(public_key.as_ref());
        let name =
            format!("key-{:02x}{:02x}{:02x}{:02x}", digest[0], digest[1], digest[2], digest[3]);
        let verifier = Arc::new(PinnedKeyVerifier { public_key, provider: Arc::clone(&provider) });
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3");
        let mut client = client
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&key),
            )));
        // A full handshake takes only a fraction of a millisecond, on another thread.
        client.resumption = Resumption::disabled();
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3");
        let mut server = server
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Self { name, client: Arc::new(client), server: Arc::new(server) }
    }
}

/// Both ends run this code, so only the fastest secure algorithms are offered.
#[expect(deprecated, reason = "post-quantum key exchange needs a much larger C dependency")]
fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256],
        // The provider's first choice is P-384, which costs many times as much CPU.
        kx_groups: vec![ring::kx_group::X25519],
        ..ring::default_provider()
    }
}

fn shared_key(secret: &Secret) -> Arc<CertifiedKey> {
    let mut pkcs8 = [0; 48];
    let (prefix, seed) = pkcs8.split_at_mut(PKCS8_PREFIX.len());
    prefix.copy_from_slice(&PKCS8_PREFIX);
    let secret = Hkdf::<Sha256>::new(None, secret.reveal().as_bytes());
    secret.expand(HKDF_LABEL, seed).expect("32 bytes is a valid HKDF output length");
    let key = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(&pkcs8[..]));
    let key = key.expect("any 32 bytes are a valid Ed25519 key");
    let public_key = key.public_key().expect("an Ed25519 key has a public key");
    let public_key = CertificateDer::from(public_key.as_ref().to_vec());
    Arc::new(CertifiedKey::new(vec![public_key], key))
}

/// Accepts only peers that hold the key derived from the cluster secret.
#[derive(Debug)]
struct PinnedKeyVerifier {
    public_key: CertificateDer<'static>,
    provider: Arc<CryptoProvider>,
}

impl PinnedKeyVerifier {
    fn check_key(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        let is_match = *presented == self.public_key;
        is_match.then_some(()).ok_or_else(|| Error::General(WRONG_SECRET.to_owned()))
    }
}

/// The methods that the verifier traits of both ends have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("the cluster bus requires TLS 1.3".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(key.as_ref());
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for PinnedKeyVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(presented).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for PinnedKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(presented).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}
