//! Reads the validity period and the subject's common name from a DER-encoded X.509 certificate.
//!
//! rustls neither checks a server's own certificate nor exposes the contents of a client's.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{DateTime, Decode as _};

type Certificate = CertificateInner<Raw>;

/// Returns `notBefore` and `notAfter`, or `None` if the certificate is malformed.
pub(super) fn validity(der: &[u8]) -> Option<[DateTime; 2]> {
    let certificate = Certificate::from_der(der).ok()?;
    let validity = certificate.tbs_certificate().validity();
    Some([validity.not_before.to_date_time(), validity.not_after.to_date_time()])
}

/// Returns the bytes of the subject's first common name, whatever its ASN.1 string type.
pub(super) fn common_name(der: &[u8]) -> Option<Vec<u8>> {
    let certificate = Certificate::from_der(der).ok()?;
    let mut attributes = certificate.tbs_certificate().subject().iter();
    Some(attributes.find(|attribute| attribute.oid == COMMON_NAME)?.value.value().to_vec())
}
