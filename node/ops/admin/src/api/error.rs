//! The error responses of the API.

use std::fmt::Display;

use hyper::StatusCode;

use super::node_connection::ClientError;
use crate::memory::OutOfMemory;

/// An HTTP status, and a message for the user.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    text: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, text: impl Display) -> Self {
        Self { status, text: text.to_string() }
    }

    pub(super) fn malformed_request() -> Self {
        Self::new(StatusCode::BAD_REQUEST, "malformed request")
    }

    pub(super) fn session_expired() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "the session has expired")
    }

    pub(super) fn unavailable(text: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }

    /// The response body.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::json!({ "error": self.text }).to_string().into_bytes()
    }
}

impl From<OutOfMemory> for ApiError {
    fn from(error: OutOfMemory) -> Self {
        Self::unavailable(error)
    }
}

/// For the errors of a local node. Another node may know other users, and cannot end a session.
impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        let status = match &error {
            _ if error.is_authentication_failure() => StatusCode::UNAUTHORIZED,
            ClientError::Rejected(text) => match text.split(' ').next() {
                Some("DENIED" | "NOPERM") => StatusCode::FORBIDDEN,
                Some("ERR") => StatusCode::CONFLICT,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            },
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}
