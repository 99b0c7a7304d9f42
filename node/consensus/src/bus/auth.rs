//! Authenticates cluster bus calls. The cluster secret is sent as metadata with every call and
//! compared in constant time.

use std::fmt;
use std::sync::Arc;

use subtle::ConstantTimeEq;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::admission::Caller;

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
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Client interceptor that adds the secret to every call.
#[derive(Clone)]
pub(crate) struct Credentials(Option<MetadataValue<Ascii>>);

impl Credentials {
    pub(crate) fn new(secret: Option<&Secret>) -> Self {
        Self(secret.map(|secret| {
            let mut value: MetadataValue<Ascii> =
                secret.0.parse().expect("a secret is graphic ASCII");
            value.set_sensitive(true);
            value
        }))
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(secret) = &self.0 {
            request.metadata_mut().insert(SECRET_HEADER, secret.clone());
        }
        Ok(request)
    }
}

/// Server interceptor that rejects calls without the correct secret.
#[derive(Clone)]
pub(super) struct Authenticator(Option<Secret>);

impl Authenticator {
    pub(super) fn new(secret: Option<Secret>) -> Self {
        Self(secret)
    }

    /// Bytes that suffice for the HTTP/2 preface and the headers of a request with the secret.
    pub(super) fn read_limit(&self) -> usize {
        // HPACK's Huffman code has up to 19 bits for a printable character.
        2048 + self.0.as_ref().map_or(0, |secret| secret.0.len() * 3)
    }
}

impl Interceptor for Authenticator {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let Some(expected) = &self.0 else {
            return Err(Status::unauthenticated(
                "this node has no cluster secret: it has no peers",
            ));
        };
        let Some(presented) = request.metadata().get(SECRET_HEADER) else {
            return Err(Status::unauthenticated("the cluster secret is missing"));
        };
        if bool::from(presented.as_bytes().ct_eq(expected.0.as_bytes())) {
            if let Some(caller) = request.extensions().get::<Arc<Caller>>() {
                caller.set_authenticated();
            }
            return Ok(request);
        }
        Err(Status::unauthenticated("the cluster secret is wrong"))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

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
            let request = Credentials::new(client_secret.as_ref()).call(Request::new(())).unwrap();
            let result = Authenticator::new(server_secret.clone()).call(request);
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
