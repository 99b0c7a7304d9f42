//! The key that follows from the cluster's secret.
//!
//! Whoever knows the secret has the private key, and takes the public one for the only proof that counts. So
//! there is nothing to issue, to hand out, to store or to renew, and no date that a clock could get wrong.
//! It is shown as it is, without a certificate around it (RFC 7250).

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
use sha2::Sha256;

use crate::bus::Secret;

/// What the key is for. Another use of the secret has another label.
const LABEL: &[u8] = b"quoris bus ed25519 1";
/// Why somebody is refused who has another key.
const WRONG: &str = "the cluster secret is wrong";
/// What stands before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const KEY_HEAD: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// What a node proves itself with, and how it checks others, at both ends of a connection.
#[derive(Clone)]
pub struct BusKeys {
    /// Towards those that it calls.
    pub client: Arc<ClientConfig>,
    /// Towards those that call it.
    pub server: Arc<ServerConfig>,
}

impl BusKeys {
    /// Those that all who know the secret share.
    pub(crate) fn of(secret: &Secret) -> Self {
        let provider = Arc::new(provider());
        let key = shared_key(secret);
        let public_key = key.cert[0].clone();
        let verifier = Arc::new(Knowing { public_key, provider: Arc::clone(&provider) });
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("its ciphers are those of TLS 1.3");
        let mut client = client
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&key),
            )));
        // Agreeing on keys again costs a fraction of a millisecond, on another thread.
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("its ciphers are those of TLS 1.3");
        let mut server = server
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Self { client: Arc::new(client), server: Arc::new(server) }
    }
}

/// Both ends are ours, so there is nothing to choose but the fastest that is sound.
#[expect(deprecated, reason = "what resists quantum computers needs much more C")]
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
    let (head, seed) = pkcs8.split_at_mut(KEY_HEAD.len());
    head.copy_from_slice(&KEY_HEAD);
    let secret = Hkdf::<Sha256>::new(None, secret.reveal().as_bytes());
    secret.expand(LABEL, seed).expect("32 bytes are not too many");
    let key = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(&pkcs8[..]));
    let key = key.expect("any 32 bytes are a key");
    let public_key = key.public_key().expect("an Ed25519 key knows its public half");
    let public_key = CertificateDer::from(public_key.as_ref().to_vec());
    Arc::new(CertifiedKey::new(vec![public_key], key))
}

/// Lets those pass who have the one key.
#[derive(Debug)]
struct Knowing {
    public_key: CertificateDer<'static>,
    provider: Arc<CryptoProvider>,
}

impl Knowing {
    fn check_key(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        let is_ours = *shown == self.public_key;
        is_ours.then_some(()).ok_or_else(|| Error::General(WRONG.to_owned()))
    }

    fn check_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
    }
}

impl ServerCertVerifier for Knowing {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("the bus is served by TLS 1.3 only".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Knowing {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("the bus is served by TLS 1.3 only".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
