//! Generates certificates for TLS tests.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    date_time_ymd,
};

/// A self-signed certificate authority.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its private key, PEM-encoded.
#[derive(Clone, Debug)]
pub struct Identity {
    /// For `tls-cert-file`.
    pub certificate: String,
    /// For `tls-key-file`.
    pub key: String,
}

impl Identity {
    /// Like the result of `openssl req -x509`, which is marked as a CA.
    pub fn self_signed(name: &str, expiry_year: i32) -> Identity {
        let mut params = params_for(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = params.self_signed(&key).expect("failed to sign the certificate");
        Identity { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

impl Authority {
    /// Creates a CA with the given common name.
    ///
    /// # Panics
    /// Panics if key generation fails, as do the other methods.
    pub fn new(name: &str) -> Authority {
        let mut params = params_for(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("failed to generate a key");
        Authority(
            CertifiedIssuer::self_signed(params, key).expect("failed to sign the certificate"),
        )
    }

    /// Returns the PEM-encoded CA certificate, for `tls-ca-cert-file`.
    pub fn certificate(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for `localhost` and 127.0.0.1 with the given common name.
    pub fn issue(&self, name: &str) -> Identity {
        self.sign(&params_for(name))
    }

    /// Like [`Self::issue`], but the certificate expired in 2020.
    pub fn issue_expired(&self, name: &str) -> Identity {
        let mut params = params_for(name);
        params.not_after = date_time_ymd(2020, 1, 31);
        self.sign(&params)
    }

    fn sign(&self, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = params.signed_by(&key, &self.0).expect("failed to sign the certificate");
        Identity { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

fn params_for(name: &str) -> CertificateParams {
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(hosts).expect("the host names are valid");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}
