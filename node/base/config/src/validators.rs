//! Validators for string and list directives. Error texts match Redis where Redis has the same
//! check.

use quoris_resp::{format_double, parse_double};

use super::error::ValueError;

/// Maximum number of `bind` addresses.
const BIND_ADDRESSES_MAX: usize = 16;

/// Accepts a host name of fewer than 256 letters, digits, hyphens and dots.
pub(super) fn hostname(text: &str) -> Result<(), ValueError> {
    require(text.len() < 256, "Hostnames must be less than 256 characters")?;
    let is_valid = text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'));
    require(is_valid, "Hostnames may only contain alphanumeric characters, hyphens or dots")
}

/// Validates `cluster-zone`. The value appears in replies delimited by spaces and commas.
pub(super) fn zone(text: &str) -> Result<(), ValueError> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b',' && byte != b'@';
    let is_valid = text.len() <= 64 && text.bytes().all(is_allowed);
    require(
        is_valid,
        "argument must be at most 64 printable ASCII characters, without spaces, ',' or '@'",
    )
}

/// Validates `cluster-seeds`: a space-separated list of `host:port`.
pub(super) fn seeds(text: &str) -> Result<(), ValueError> {
    let is_valid = |seed: &&str| {
        seed.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
        })
    };
    let invalid = text.split_ascii_whitespace().find(|seed| !is_valid(seed));
    invalid.map_or(Ok(()), |seed| Err(ValueError::Seed(seed.into())))
}

/// Validates `sentinel-announce-ports`.
pub(super) fn port_mappings(text: &str) -> Result<(), ValueError> {
    let is_valid = text.split_ascii_whitespace().all(|it| parse_port_mapping(it).is_some());
    is_valid.then_some(()).ok_or("each mapping must be of the form port:announced".into())
}

pub(super) fn parse_port_mapping(text: &str) -> Option<(u16, u16)> {
    let (port, announced) = text.split_once(':')?;
    let parse = |text: &str| text.parse().ok().filter(|port| *port != 0);
    parse(port).zip(parse(announced))
}

pub(super) fn is_obsolete_tls(protocol: &str) -> bool {
    ["tlsv1", "tlsv1.1"].contains(&&*protocol.to_ascii_lowercase())
}

/// Validates `tls-protocols`: a space-separated list of TLS versions. Obsolete ones are ignored,
/// unless there is no other.
pub(super) fn tls_protocols(text: &str) -> Result<(), ValueError> {
    let has_other = !text.split_ascii_whitespace().all(is_obsolete_tls);
    let mut protocols =
        text.split_ascii_whitespace().filter(|it| !(has_other && is_obsolete_tls(it)));
    match protocols
        .find(|protocol| !["tlsv1.2", "tlsv1.3"].contains(&&*protocol.to_ascii_lowercase()))
    {
        Some(protocol) => Err(ValueError::TlsProtocol(protocol.into())),
        None => Ok(()),
    }
}

/// Validates `tls-ciphersuites`: a colon-separated list of TLS 1.3 cipher suites.
pub(super) fn tls_ciphersuites(text: &str) -> Result<(), ValueError> {
    const KNOWN: [&str; 3] =
        ["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256", "TLS_CHACHA20_POLY1305_SHA256"];
    let mut names = text.split(':').filter(|_| !text.is_empty());
    match names.find(|name| !KNOWN.contains(name)) {
        Some(name) => Err(ValueError::CipherSuite(name.into(), &KNOWN)),
        None => Ok(()),
    }
}

/// Accepts the characters of an IP address or host name. The value appears in space-delimited
/// replies.
pub(super) fn address(text: &str) -> Result<(), ValueError> {
    let is_valid = text.bytes().all(|b| b.is_ascii_alphanumeric() || b".:-%".contains(&b));
    require(is_valid, "argument must be an IP address or a host name")
}

/// Validates `otlp-endpoint`: an HTTP or HTTPS URL with a host, an optional port and no
/// credentials, because the URL is logged.
pub(super) fn otlp_endpoint(text: &str) -> Result<(), ValueError> {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let host = rest.map(|rest| rest.split('/').next().unwrap_or_default());
    let is_valid_host = host.is_some_and(|host| {
        let port = host.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.ends_with(']'));
        !host.is_empty()
            && !host.contains('@')
            && port.is_none_or(|port| port.parse::<u16>().is_ok())
    });
    let is_valid =
        text.is_empty() || is_valid_host && text.bytes().all(|byte| byte.is_ascii_graphic());
    require(
        is_valid,
        "argument must be a URL like http://localhost:4318 or https://example.com/otlp",
    )
}

/// Rejects an empty directory path.
pub(super) fn directory(text: &str) -> Result<(), ValueError> {
    require(!text.is_empty(), "argument must be the path of a directory")
}

/// Validates `dbfilename`: a file name without a directory.
pub(super) fn file_name(text: &str) -> Result<(), ValueError> {
    require(!text.is_empty() && !text.contains('/'), "dbfilename can't be a path, just a filename")
}

/// Validates `bind`. A `-` prefix marks an address as optional, and `*` matches all addresses of a
/// family.
pub(super) fn bind(args: &[&str]) -> Result<Vec<String>, ValueError> {
    require(args.len() <= BIND_ADDRESSES_MAX, "Too many bind addresses specified.")?;
    Ok(to_strings(args))
}

/// Validates `save`: pairs of `<seconds> <changes>`.
pub(super) fn save(args: &[&str]) -> Result<Vec<String>, ValueError> {
    let numbers: Option<Vec<i64>> = args.iter().map(|arg| arg.parse().ok()).collect();
    match numbers {
        Some(numbers)
            if numbers.len().is_multiple_of(2)
                && numbers.chunks(2).all(|pair| pair[0] >= 1 && pair[1] >= 0) =>
        {
            Ok(numbers.iter().map(i64::to_string).collect())
        }
        _ => Err("Invalid save parameters".into()),
    }
}

/// Validates `oom-score-adj-values`: three integers from -2000 to 2000.
pub(super) fn oom_scores(args: &[&str]) -> Result<Vec<String>, ValueError> {
    require(args.len() == 3, "wrong number of arguments")?;
    let valid = |arg: &&str| arg.parse().is_ok_and(|score| (-2000..=2000).contains(&score));
    let rule = "Invalid oom-score-adj-values, elements must be between -2000 and 2000.";
    require(args.iter().all(valid), rule)?;
    Ok(to_strings(args))
}

/// Validates `latency-tracking-info-percentiles`: numbers from 0 to 100.
pub(super) fn percentiles(args: &[&str]) -> Result<Vec<String>, ValueError> {
    args.iter().map(|arg| percentile(arg)).collect()
}

fn percentile(text: &str) -> Result<String, ValueError> {
    match parse_double(text.as_bytes()) {
        None => Err("Invalid latency-tracking-info-percentiles parameters".into()),
        Some(number) if (0.0..=100.0).contains(&number) => {
            // Redis keeps six decimals.
            Ok(format_double((number * 1e6).round() / 1e6))
        }
        Some(_) => {
            Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"
                .into())
        }
    }
}

/// Validates `replicaof`: either `<host> <port>`, or `no one`, which is stored as an empty list.
pub(super) fn replica_of(args: &[&str]) -> Result<Vec<String>, ValueError> {
    match args {
        [] => Ok(Vec::new()),
        [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => {
            Ok(Vec::new())
        }
        [_, port] if port.parse::<u16>().is_ok() => Ok(to_strings(args)),
        [_, _] => Err("Invalid master port".into()),
        _ => Err("wrong number of arguments".into()),
    }
}

fn to_strings(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).into()).collect()
}

fn require(is_valid: bool, rule: &'static str) -> Result<(), ValueError> {
    if is_valid { Ok(()) } else { Err(rule.into()) }
}
