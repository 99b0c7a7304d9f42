//! Authenticates cluster bus calls. The cluster secret is sent as metadata with every call and
//! compared in constant time.

use std::sync::Arc;

use subtle::ConstantTimeEq;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::admission::Caller;
use super::inbound::{CallerId, InboundConnections};
use crate::secret::{SECRET_HEADER, Secret};
use crate::tls::BusTls;

/// Bytes that suffice for the HTTP/2 preface and the headers of a request with an accepted secret.
pub(super) fn read_limit(tls: &BusTls) -> usize {
    let longest = tls.accepted().iter().map(|credential| credential.secret.reveal().len()).max();
    // HPACK's Huffman code has up to 19 bits for a printable character.
    2048 + longest.unwrap_or(0) * 3
}

/// Server interceptor that rejects calls without an accepted secret.
#[derive(Clone)]
pub(super) struct Authenticator {
    pub(super) tls: BusTls,
    pub(super) inbound: InboundConnections,
}

impl Interceptor for Authenticator {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let accepted = self.tls.accepted();
        if accepted.is_empty() {
            return Err(Status::unauthenticated(
                "this node has no cluster secret: it has no peers",
            ));
        }
        let Some(presented) = request.metadata().get(SECRET_HEADER) else {
            return Err(Status::unauthenticated("the cluster secret is missing"));
        };
        let is_match =
            |secret: &Secret| bool::from(presented.as_bytes().ct_eq(secret.reveal().as_bytes()));
        let Some(credential) = accepted.iter().find(|credential| is_match(&credential.secret))
        else {
            return Err(Status::unauthenticated("the cluster secret is wrong"));
        };
        if let Some(caller) = request.extensions().get::<Arc<Caller>>() {
            caller.set_authenticated(credential);
            if let Some(id) = CallerId::from_metadata(request.metadata()) {
                self.inbound.register(id, &caller.close_signal);
            }
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;
    use tonic::codegen::http::HeaderMap;
    use tonic::metadata::MetadataMap;

    use super::*;
    use crate::tls::Encryption;
    use quoris_env::Offload;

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
            let result =
                Authenticator { tls, inbound: InboundConnections::default() }.call(request);
            assert_eq!(result.is_ok(), is_accepted, "{server_secret:?} {client_secret:?}");
            if let Err(status) = result {
                assert_eq!(status.code(), Code::Unauthenticated);
            }
        }
    }
}
