//! The cluster secret, which authenticates calls and from which the TLS keys are derived.

use std::fmt;

use subtle::ConstantTimeEq as _;
use tonic::codegen::http::{HeaderMap, HeaderValue};

pub(crate) const SECRET_HEADER: &str = "quoris-cluster-secret";

/// The secret that all nodes of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Returns `None` unless `text` is a non-empty string of ASCII letters, digits and punctuation.
    pub fn new(text: impl Into<String>) -> Option<Self> {
        let text = text.into();
        let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then_some(Self(text))
    }

    /// Returns the secret in plain text.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Compares two secrets in constant time.
    pub(crate) fn ct_eq(&self, other: &Self) -> bool {
        self.0.as_bytes().ct_eq(other.0.as_bytes()).into()
    }

    /// Adds the secret to the headers of an outgoing call.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let mut value = HeaderValue::from_str(&self.0).expect("a secret is graphic ASCII");
        value.set_sensitive(true);
        headers.insert(SECRET_HEADER, value);
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_graphic_ascii_and_is_not_printed() {
        for bad in ["", "a b", "a\n", "ä"] {
            assert!(Secret::new(bad).is_none(), "{bad:?}");
        }
        assert!(!format!("{:?}", Secret::new("hunter2")).contains("hunter2"));
    }
}
