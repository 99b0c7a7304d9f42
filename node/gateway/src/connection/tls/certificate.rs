//! Reads the validity period and the subject's common name from an X.509 certificate.
//!
//! rustls neither checks a server's own certificate nor exposes the contents of a client's, so this
//! module parses the few DER fields needed (RFC 5280, section 4.1):
//!
//! ```text
//! Certificate SEQUENCE
//!   TBSCertificate SEQUENCE
//!     [0] version   INTEGER serial   SEQUENCE algorithm   SEQUENCE issuer
//!     SEQUENCE validity: UTCTime 491231235959Z or GeneralizedTime 20501231235959Z, twice
//!     SEQUENCE subject: SETs of SEQUENCEs, each of an OBJECT IDENTIFIER and a string
//! ```

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OBJECT_IDENTIFIER: u8 = 0x06;
/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns `notBefore` and `notAfter` in the form `2050-12-31T23:59:59`, or `None` if the input is
/// malformed.
pub(super) fn validity(certificate: &[u8]) -> Option<[String; 2]> {
    let dates = &mut expect(&mut after_issuer(certificate)?, SEQUENCE)?;
    Some([time(dates)?, time(dates)?])
}

/// Returns the first common name of the certificate's subject.
pub(super) fn common_name(certificate: &[u8]) -> Option<&[u8]> {
    let rest = &mut after_issuer(certificate)?;
    next(rest)?;
    let subject = &mut expect(rest, SEQUENCE)?;
    loop {
        let attributes = &mut expect(subject, SET)?;
        while let Some(attribute) = &mut expect(attributes, SEQUENCE) {
            if expect(attribute, OBJECT_IDENTIFIER)? == COMMON_NAME {
                return Some(next(attribute)?.1);
            }
        }
    }
}

fn after_issuer(certificate: &[u8]) -> Option<&[u8]> {
    let certificate = &mut expect(&mut &*certificate, SEQUENCE)?;
    let certificate = &mut expect(certificate, SEQUENCE)?;
    if certificate.first() == Some(&VERSION) {
        next(certificate)?;
    }
    for _ in ["serial", "algorithm", "issuer"] {
        next(certificate)?;
    }
    Some(*certificate)
}

fn time(bytes: &mut &[u8]) -> Option<String> {
    let (tag, text) = next(bytes)?;
    let digits = str::from_utf8(text.strip_suffix(b"Z")?).ok()?;
    let digits = match tag {
        UTC_TIME if digits >= "50" => format!("19{digits}"),
        UTC_TIME => format!("20{digits}"),
        GENERALIZED_TIME => digits.to_owned(),
        _ => return None,
    };
    let part = |from: usize| digits.get(from..from + 2);
    let (date, time) = ([part(4)?, part(6)?], [part(8)?, part(10)?, part(12)?]);
    Some(format!("{}-{}T{}", digits.get(..4)?, date.join("-"), time.join(":")))
}

fn expect<'a>(bytes: &mut &'a [u8], expected: u8) -> Option<&'a [u8]> {
    next(bytes).filter(|(tag, _)| *tag == expected).map(|(_, content)| content)
}

/// Consumes the next DER element and returns its tag and content.
fn next<'a>(bytes: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let [tag, first, rest @ ..] = *bytes else { return None };
    let (len, rest) = match *first {
        short @ ..0x80 => (usize::from(short), rest),
        long => {
            let (len, rest) = rest.split_at_checked(usize::from(long & 0x7f))?;
            let digits = len.iter().map(|digit| usize::from(*digit));
            (digits.reduce(|len, digit| len.saturating_mul(256).saturating_add(digit))?, rest)
        }
    };
    let (content, rest) = rest.split_at_checked(len)?;
    *bytes = rest;
    Some((*tag, content))
}
