//! Conditions on a key's string value: `IFEQ` and `IFNE`, and their digest forms `IFDEQ` and
//! `IFDNE`.
//!
//! The semantics are those of Redis 8.4. Valkey 8.1 has `IFEQ` with the same meaning.

use crate::command::options::Keyword;
use crate::command::spec::{Arg, string};
use crate::error::{CommandError, Result};
use crate::keyspace::StringRef;

pub(super) const IFEQ: Arg = string("ifeq-value").after("IFEQ");
pub(super) const IFNE: Arg = string("ifne-value").after("IFNE");
pub(super) const IFDEQ: Arg = string("ifdeq-digest").after("IFDEQ");
pub(super) const IFDNE: Arg = string("ifdne-digest").after("IFDNE");

const INVALID_DIGEST: CommandError =
    CommandError::fixed("ERR must be exactly 16 hexadecimal characters");

/// A condition on a string.
#[derive(Clone, Copy, Debug)]
pub(super) struct Comparison<'a> {
    /// The value or digest to compare with.
    operand: &'a [u8],
    by_digest: bool,
    /// `true` for `IFEQ` and `IFDEQ`.
    equal: bool,
}

impl<'a> Comparison<'a> {
    /// Parses an option name and its operand.
    pub fn from_option(option: &[u8], operand: &'a [u8]) -> Option<Comparison<'a>> {
        let (by_digest, equal) = match &*Keyword::new(option) {
            b"ifeq" => (false, true),
            b"ifne" => (false, false),
            b"ifdeq" => (true, true),
            b"ifdne" => (true, false),
            _ => return None,
        };
        Some(Comparison { operand, by_digest, equal })
    }

    /// Returns whether both conditions use the same option.
    pub fn is_same_option(self, other: Comparison<'_>) -> bool {
        (self.by_digest, self.equal) == (other.by_digest, other.equal)
    }

    /// Evaluates the condition. A missing key differs from every value.
    ///
    /// # Errors
    /// Fails if the digest has the wrong length. It is not checked for a missing key.
    pub fn is_met(self, string: Option<StringRef<'_>>) -> Result<bool> {
        let Some(string) = string else { return Ok(!self.equal) };
        if !self.by_digest {
            return Ok(string.with_bytes(|bytes| bytes == self.operand) == self.equal);
        }
        if self.operand.len() != DIGEST_LEN {
            return Err(INVALID_DIGEST);
        }
        let digest = string.with_bytes(digest);
        Ok((digest == *Keyword::new(self.operand)) == self.equal)
    }
}

const DIGEST_LEN: usize = 16;

/// Returns the `DIGEST` of a string: its 64-bit XXH3 hash in hexadecimal.
pub(super) fn digest(bytes: &[u8]) -> [u8; DIGEST_LEN] {
    let hash = xxhash_rust::xxh3::xxh3_64(bytes);
    let mut text = [0; DIGEST_LEN];
    hex::encode_to_slice(hash.to_be_bytes(), &mut text)
        .expect("the buffer holds two hex digits per byte");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first vector comes from a Redis bug report, and the second from the XXH3 test suite.
    #[test]
    fn digests_match_redis() {
        let leading_zeros = b"v8lf0c11xh8ymlqztfd3eeq16kfn4sspw7fqmnuuq3k3t75em5wdizgcdw7uc26nnf961u2jkfzkjytls2kwlj7626sd";
        for (text, expected) in
            [(&leading_zeros[..], "00006c38adf31777"), (b"", "2d06800538d394c2")]
        {
            assert_eq!(digest(text), expected.as_bytes());
        }
    }
}
