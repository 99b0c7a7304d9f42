//! Authenticates cluster bus calls. The cluster secret is sent as metadata with every call and
//! compared in constant time.

use std::fmt;
use std::sync::Arc;

use subtle::ConstantTimeEq;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::admission::Caller;
use crate::tls::BusTls;

const SECRET_HEADER: &str = "quoris-secret";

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

/// Bytes that suffice for the HTTP/2 preface and the headers of a request with an accepted secret.
pub(super) fn read_limit(tls: &BusTls) -> usize {
    let longest = tls.accepted().iter().map(|credential| credential.secret.0.len()).max();
    // HPACK's Huffman code has up to 19 bits for a printable character.
    2048 + longest.unwrap_or(0) * 3
}

/// Server interceptor that rejects calls without an accepted secret.
#[derive(Clone)]
pub(super) struct Authenticator(pub(super) BusTls);

impl Interceptor for Authenticator {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let accepted = self.0.accepted();
        if accepted.is_empty() {
            return Err(Status::unauthenticated(
                "this node has no cluster secret: it has no peers",
            ));
        }
        let Some(presented) = request.metadata().get(SECRET_HEADER) else {
            return Err(Status::unauthenticated("the cluster secret is missing"));
        };
        let is_match =
            |secret: &Secret| bool::from(presented.as_bytes().ct_eq(secret.0.as_bytes()));
        let Some(credential) = accepted.iter().find(|credential| is_match(&credential.secret))
        else {
            return Err(Status::unauthenticated("the cluster secret is wrong"));
        };
        if let Some(caller) = request.extensions().get::<Arc<Caller>>() {
            caller.set_authenticated(credential);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;
    use tonic::metadata::MetadataMap;

    use super::*;
    use crate::env::Offload;
    use crate::tls::Encryption;

    #[test]
    fn only_the_right_secret_passes() {
        let secret = |text: &str| Secret::new(text);
        let table = [
            (secret("abc"), secret("abc"), true),
            (secret("abc"), secret("abd"), false),
            (secret("abc"), secret("abcd"), false),
            (secret("abc"), None, false),
            (None, secret("abc"), false),
            (None, None, false),
        ];
        for (server_secret, client_secret, is_accepted) in table {
            let mut headers = HeaderMap::new();
            if let Some(secret) = &client_secret {
                secret.add_to(&mut headers);
            }
            let mut request = Request::new(());
            *request.metadata_mut() = MetadataMap::from_headers(headers);
            let tls = BusTls::new(server_secret.as_slice(), Encryption::Off, Offload::Inline);
            let result = Authenticator(tls).call(request);
            assert_eq!(result.is_ok(), is_accepted, "{server_secret:?} {client_secret:?}");
            if let Err(status) = result {
                assert_eq!(status.code(), Code::Unauthenticated);
            }
        }
    }

    #[test]
    fn a_secret_is_graphic_ascii_and_is_not_printed() {
        for bad in ["", "a b", "a\n", "ä"] {
            assert!(Secret::new(bad).is_none(), "{bad:?}");
        }
        assert!(!format!("{:?}", Secret::new("hunter2")).contains("hunter2"));
    }
}
