//! Protection against cross-site request forgery and DNS rebinding.
//!
//! A page on another site can make a browser send requests here. It cannot send JSON without a CORS
//! preflight, which this server never approves, and it cannot hide its origin. It can point its own
//! DNS name at this server (DNS rebinding), so a request addressed to a DNS name is checked on
//! every route that acts as a user: see
//! [`Server::accepts_host`](quoris_commands::Server::accepts_host).

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::{AsHeaderName, CONTENT_TYPE, HOST, ORIGIN};

/// The header that carries the dashboard's session token.
pub(crate) const SESSION_HEADER: &str = "quoris-session";

/// Explains a refusal by the DNS rebinding check.
pub(crate) const HOST_DENIED: &str = "without a password, this port must be addressed by IP address, \
                                      as localhost or by cluster-announce-hostname";

fn header_str(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Whether the request could have been sent by a page on another site.
pub(crate) fn may_be_cross_site(headers: &HeaderMap) -> bool {
    let is_json = header_str(headers, CONTENT_TYPE).is_some_and(|content_type| {
        content_type
            .split(';')
            .next()
            .is_some_and(|media_type| media_type.trim() == "application/json")
    });
    let site = header_str(headers, "sec-fetch-site").unwrap_or("same-origin");
    !is_json || site != "same-origin" || is_cross_origin(headers)
}

/// Whether the request has an `Origin` header that does not match its `Host` header.
pub(crate) fn is_cross_origin(headers: &HeaderMap) -> bool {
    headers.get(ORIGIN).is_some_and(|origin| {
        let (_, authority) =
            origin.to_str().unwrap_or_default().split_once("://").unwrap_or_default();
        !header_str(headers, HOST).is_some_and(|host| host.eq_ignore_ascii_case(authority))
    })
}

/// The DNS name in the `Host` header, without the port. `None` for an IP address and for
/// `localhost`, which no web site can rebind; empty if the header is missing.
pub(crate) fn dns_name(headers: &HeaderMap) -> Option<&str> {
    let host = header_str(headers, HOST).unwrap_or_default();
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = match host.rsplit_once(':') {
        Some((name, port)) if is_port(port) && !name.ends_with(':') => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    (!name.eq_ignore_ascii_case("localhost") && address.parse::<IpAddr>().is_err()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &str)| {
            (
                hyper::header::HeaderName::from_static(name),
                value.parse().expect("valid header value"),
            )
        };
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn detects_cross_site_requests() {
        let (json, host) = (("content-type", "application/json"), ("host", "10.0.0.1:9121"));
        let same_origin = [
            headers(&[json, host]),
            headers(&[json, host, ("origin", "http://10.0.0.1:9121")]),
            headers(&[
                json,
                host,
                ("origin", "https://10.0.0.1:9121"),
                ("sec-fetch-site", "same-origin"),
            ]),
            headers(&[("content-type", "application/json; charset=utf-8"), host]),
        ];
        assert!(same_origin.iter().all(|headers| !may_be_cross_site(headers)));
        let cross_site = [
            headers(&[host]),
            headers(&[("content-type", "text/plain"), host]),
            headers(&[json, host, ("origin", "http://evil.example")]),
            headers(&[json, host, ("origin", "http://10.0.0.1:9122")]),
            headers(&[json, host, ("origin", "null")]),
            headers(&[json, host, ("sec-fetch-site", "same-site")]),
            headers(&[json, host, ("sec-fetch-site", "cross-site")]),
        ];
        assert!(cross_site.iter().all(may_be_cross_site));
    }

    #[test]
    fn distinguishes_dns_names_from_ip_addresses() {
        for host in
            ["127.0.0.1", "127.0.0.1:9121", "[::1]:9121", "[::1]", "localhost", "LocalHost:1"]
        {
            assert!(dns_name(&headers(&[("host", host)])).is_none(), "{host}");
        }
        for host in
            ["evil.example", "evil.example:9121", "127.0.0.1.evil.example", "localhost.evil", ""]
        {
            assert!(dns_name(&headers(&[("host", host)])).is_some(), "{host}");
        }
        assert!(dns_name(&HeaderMap::new()).is_some());
    }
}
