//! HTTP client for an OTLP collector.

use std::fmt;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The standard OTLP/HTTP port.
const DEFAULT_PORT: u16 = 4318;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

const RESPONSE_BYTES_MAX: usize = 64 << 10;

pub(super) struct Collector {
    /// `host:port`.
    address: String,
    /// Path prefix for the OTLP paths such as `/v1/logs`.
    prefix: String,
}

impl Collector {
    /// Parses an endpoint of the form `http://host[:port][/path]`.
    pub(super) fn new(endpoint: &str) -> Self {
        let rest = endpoint.strip_prefix("http://").unwrap_or(endpoint);
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        let address = if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") };
        Collector { address, prefix: path.trim_end_matches('/').to_owned() }
    }

    /// Posts `json` to `path`. The error is a message for the log.
    pub(super) async fn post(&self, path: &str, json: String) -> Result<(), String> {
        match timeout(REQUEST_TIMEOUT, self.exchange(path, json)).await {
            Ok(Ok(status)) if status.is_success() => Ok(()),
            Ok(Ok(status)) => Err(format!("{path} returned {status}")),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("request timed out".to_owned()),
        }
    }

    async fn exchange(&self, path: &str, json: String) -> anyhow::Result<StatusCode> {
        let stream = TcpStream::connect(&self.address).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task ends with the request, which also reports its errors.
        tokio::spawn(connection);
        let request = Request::post(format!("{}{path}", self.prefix))
            .header(HOST, &self.address)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(json)))?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        // Discard the body. The collector logs its own reasons for a rejection.
        let _ = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok(status)
    }
}

impl fmt::Display for Collector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "http://{}{}", self.address, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::Collector;

    #[test]
    fn endpoint_port_defaults_to_4318() {
        let table = [
            ("http://localhost", "http://localhost:4318"),
            ("http://10.0.0.1:80/otlp/", "http://10.0.0.1:80/otlp"),
            ("http://[::1]", "http://[::1]:4318"),
            ("http://[::1]:99", "http://[::1]:99"),
        ];
        for (endpoint, expected) in table {
            assert_eq!(Collector::new(endpoint).to_string(), expected);
        }
    }
}
