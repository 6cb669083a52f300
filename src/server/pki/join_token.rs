//! Join tokens: one line of text with the cluster's name, the pin of its CA, and a secret. The
//! secret never leaves the host on which the token is used.
//!
//! ```text
//! qd1.<cluster>.<pin>.<addresses>.<id>.<secret>.<checksum>
//! ```
//!
//! The cluster's name may contain dots; the other parts cannot. `pin`, `addresses` (separated by
//! commas) and `secret` are base64 for URLs. `checksum` is the CRC-32 of everything before it, and
//! detects typing errors.
//!
//! The secret is the seed of a key pair. The cluster stores only the public half (the *verifier*).
//! Somebody who reads the store, a backup or a learner's disk can check a proof with it, but cannot
//! create one. With a shared key (HMAC) the stored half would be as powerful as the token.
//!
//! `enroll/` decides how often and how long a token can be used.

use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorumd_base::limits;
use quorumd_support::os::{decode_text, is_invisible, random_bytes, random_u64};
use ring::hmac;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use super::files::read_bounded;
use super::{Pin, PkiError, TokenFault};

/// Prefix of every token in this format.
const PREFIX: &str = "qd1.";
/// Longest token, in bytes: enough for the addresses of the largest possible number of voters.
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// Part of the key derivation, so that the derived key cannot be used for another purpose.
const PURPOSE: &[u8] = b"quorumd join token 1";
/// Length of the secret in bytes: 128 bits.
const SECRET_BYTES: usize = 16;

/// A join token. Only [`JoinToken::reveal`] returns its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The name of the cluster.
    pub cluster: String,
    /// The pin of the CA that signs the members' certificates.
    pub pin: Pin,
    /// Addresses of members, in the order in which they should be tried.
    pub addresses: Vec<String>,
    /// The id of the token. It is not secret.
    pub id: String,
    secret: [u8; SECRET_BYTES],
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).finish_non_exhaustive()
    }
}

impl JoinToken {
    /// Creates a token with a new id and secret.
    pub fn create(cluster: &str, pin: Pin, addresses: Vec<String>) -> Self {
        let id = format!("{:016x}", random_u64());
        Self { cluster: cluster.to_owned(), pin, addresses, id, secret: random_bytes() }
    }

    /// Reads the text of a token. What copying adds is ignored: white space, line breaks, quotes
    /// and invisible characters.
    pub fn parse(text: &str) -> Result<Self, TokenFault> {
        Self::parse_after(PREFIX, text)
    }

    pub(super) fn parse_after(prefix: &str, text: &str) -> Result<Self, TokenFault> {
        let is_added =
            |it: char| it.is_whitespace() || "\"'".contains(it) || is_invisible(None, it);
        let text = text.replace(is_added, "");

        let rest = text.strip_prefix(prefix).ok_or(TokenFault::Prefix)?;
        if text.len() > TEXT_BYTES_MAX {
            return Err(TokenFault::Form);
        }
        let (summed, sum) = text.rsplit_once('.').ok_or(TokenFault::Form)?;
        if sum != checksum(summed) {
            return Err(TokenFault::Checksum);
        }

        // Split from the right, because the name of the cluster may contain dots.
        let mut parts = rest.rsplitn(6, '.');
        let mut part = || parts.next().ok_or(TokenFault::Form);
        let _ = part()?;
        let secret = part()?;
        let id = part()?;
        let addresses = part()?;
        let pin = part()?;
        let cluster = part()?;

        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenFault::Form);
        let addresses = String::from_utf8(decode(addresses)?).map_err(|_| TokenFault::Form)?;
        let addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();

        let plain = |address: &String| {
            (1..=limits::ADDRESS_BYTES_MAX).contains(&address.len())
                && address.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !quorumd_base::is_node_name(cluster) || !is_token_id(id) || !addresses.iter().all(plain)
        {
            return Err(TokenFault::Form);
        }

        Ok(Self {
            cluster: cluster.to_owned(),
            pin: Pin::parse(pin).ok_or(TokenFault::Form)?,
            addresses,
            id: id.to_owned(),
            secret: decode(secret)?.try_into().map_err(|_| TokenFault::Form)?,
        })
    }

    /// Reads a token from a file.
    pub(crate) fn load(path: &Path) -> Result<Self, PkiError> {
        let invalid = |why: String| PkiError::Form { path: path.to_owned(), why };
        let bytes = read_bounded(path)
            .map_err(|source| PkiError::File { path: path.to_owned(), source })?;
        let text = decode_text(&bytes).map_err(|error| invalid(error.to_string()))?;
        Self::parse(&text).map_err(|fault| invalid(fault.to_string()))
    }

    /// Returns the whole text of the token, including the secret. Only for the user who creates the
    /// token.
    pub fn reveal(&self) -> String {
        self.reveal_after(PREFIX)
    }

    pub(super) fn reveal_after(&self, prefix: &str) -> String {
        let Self { cluster, pin, addresses, id, secret } = self;
        let addresses = URL_SAFE_NO_PAD.encode(addresses.join(","));
        let secret = URL_SAFE_NO_PAD.encode(secret);
        let text = format!("{prefix}{cluster}.{pin}.{addresses}.{id}.{secret}");
        format!("{text}.{}", checksum(&text))
    }

    /// Returns the public half of the secret, with which proofs are checked.
    pub fn verifier(&self) -> [u8; 32] {
        let mut verifier = [0; 32];
        verifier.copy_from_slice(self.key().public_key().as_ref());
        verifier
    }

    /// Returns a proof that the caller knows the secret. The proof is valid for this message only,
    /// and can be checked with the verifier.
    pub fn prove(&self, message: &[u8]) -> Vec<u8> {
        self.key().sign(message).as_ref().to_vec()
    }

    fn key(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(self.seed(PURPOSE).as_ref())
            .expect("any 32 bytes are a valid Ed25519 seed")
    }

    pub(super) fn seed(&self, purpose: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.secret));
        for part in [purpose, self.cluster.as_bytes(), &[0], self.id.as_bytes()] {
            context.update(part);
        }
        context.sign()
    }
}

/// Returns true if `proof` was made for `message` with the secret that belongs to this verifier.
pub fn is_valid_proof(verifier: &[u8], message: &[u8], proof: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, verifier).verify(message, proof).is_ok()
}

/// Returns true if `text` can be the id of a token.
pub fn is_token_id(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32fast::hash(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, any, proptest};
    use quorumd_testkit::fuzz::{mutate_text, run_cases};

    use super::{JoinToken, checksum, is_valid_proof};
    use crate::pki::{Authority, TokenFault};

    fn token(cluster: &str, addresses: &[&str]) -> JoinToken {
        let pin = Authority::create("blue").unwrap().pin();
        let addresses = addresses.iter().map(|&address| address.to_owned()).collect();
        JoinToken::create(cluster, pin, addresses)
    }

    #[test]
    fn a_token_can_be_parsed_again_and_needs_no_quoting() {
        for cluster in ["blue", "a.b.c", "x-1_y.z"] {
            let token = token(cluster, &["10.0.0.1:7400", "[fd00::1]:7400", "web1.example:1"]);
            let text = token.reveal();
            assert_eq!(JoinToken::parse(&format!(" {text}\n")).unwrap(), token);
            assert!(
                text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
            );
            assert!(!format!("{token:?}").contains(text.rsplit('.').nth(1).unwrap()));
        }
    }

    #[test]
    fn a_typing_error_anywhere_is_noticed() {
        let text = token("blue", &["10.0.0.1:7400"]).reveal();
        for at in 0..text.len() {
            let mut wrong = text.clone().into_bytes();
            wrong[at] = if wrong[at] == b'x' { b'y' } else { b'x' };
            assert!(JoinToken::parse(std::str::from_utf8(&wrong).unwrap()).is_err(), "at {at}");
            assert!(JoinToken::parse(&text[..at]).is_err(), "cut at {at}");
        }
        assert_eq!(JoinToken::parse("hello"), Err(TokenFault::Prefix));
        assert_eq!(JoinToken::parse("qd1.a.b.c.d.e.f"), Err(TokenFault::Checksum));
    }

    #[test]
    fn a_proof_holds_for_one_token_and_one_message() {
        let (one, other) = (token("blue", &["a:1"]), token("blue", &["a:1"]));
        let proof = one.prove(b"message");
        assert!(is_valid_proof(&one.verifier(), b"message", &proof));
        assert!(!is_valid_proof(&one.verifier(), b"massage", &proof));
        assert!(!is_valid_proof(&other.verifier(), b"message", &proof));
        assert!(!is_valid_proof(&one.verifier(), b"message", &[]));
        assert!(!is_valid_proof(&[], b"message", &proof));
    }

    /// Random text never has all parts of a token.
    #[test]
    fn a_damaged_token_with_a_correct_checksum_is_read_or_refused() {
        let text = token("a.b", &["10.0.0.1:7400", "[fd00::1]:7400"]).reveal();
        let (sample, _) = text.rsplit_once('.').unwrap();
        let parse = |summed: &str| JoinToken::parse(&format!("{summed}.{}", checksum(summed)));
        parse(sample).unwrap();
        run_cases("join tokens", 1_000, |rng| {
            if let Ok(token) = parse(&mutate_text(rng, sample, sample)) {
                JoinToken::parse(&token.reveal()).unwrap();
            }
        });
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn any_text_is_read_or_refused(text in any::<String>(), rest in "[A-Za-z0-9._-]{0,200}") {
            let _ = JoinToken::parse(&text);
            let _ = JoinToken::parse(&format!("qd1.{rest}"));
            // With a correct checksum, the parts of the token are parsed too.
            let summed = format!("qd1.{rest}");
            let sum = crc32fast::hash(summed.as_bytes());
            let _ = JoinToken::parse(&format!("{summed}.{sum:08x}"));
        }
    }
}
