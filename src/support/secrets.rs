//! Recognizes a cluster secret, a private key or a join token in text, so that no message has it.
//!
//! Platforms deliver secrets in variables, so they end up where a path or a name is expected, and
//! messages end up in logs that many people read.

use std::borrow::Cow;

/// How secrets begin. None of these has a line break or a space, whose spellings differ.
const BEGINNINGS: [&str; 6] = [
    "-----BEGIN",
    // The same in base64, after 0, 1 and 2 other bytes.
    "LS0tLS1CRUdJT",
    "0tLS0tQkVHSU",
    "tLS0tLUJFR0lO",
    // And encoded twice, as by a template that encodes what it is given.
    "TFMwdExTMUNSVWRK",
    // A P-256 key without its first line.
    "MIGHAgEAMBMG",
];
/// How a join or agent token begins, also in base64. A host can have such a name too.
const TOKEN_BEGINNINGS: [&str; 4] = ["qd1.", "cWQxL", "qa1.", "cWExL"];
/// The length of the CA's pin, which comes before the secret part of a token.
const PIN_LETTERS: usize = 43;

/// Returns true if the text has something that may be a secret.
pub fn has_secret(text: &str) -> bool {
    find(text).is_some()
}

/// Returns a message up to its first secret. Where a secret ends is not known: it may be quoted,
/// wrapped or cut.
pub fn without_secret(message: &str) -> Cow<'_, str> {
    let Some(at) = find(message) else { return message.into() };
    format!("{}[hidden, because it looks like a secret or a join token]", &message[..at]).into()
}

fn find(text: &str) -> Option<usize> {
    let tokens = TOKEN_BEGINNINGS.iter().filter_map(|beginning| {
        text.match_indices(beginning).map(|(at, _)| at).find(|at| is_token(&text[*at..]))
    });
    BEGINNINGS.iter().filter_map(|beginning| text.find(beginning)).chain(tokens).min()
}

/// Tells a token from a host name or a path, by a part as long as a pin, in mixed case.
fn is_token(text: &str) -> bool {
    let is_inside = |letter: char| letter.is_ascii_alphanumeric() || "-_.+\r\n\\".contains(letter);
    let word = text.split(|letter| !is_inside(letter)).next().unwrap_or_default();
    word.split('.').any(|part| {
        part.len() >= PIN_LETTERS
            && part.contains(|letter: char| letter.is_ascii_uppercase())
            && part.contains(|letter: char| letter.is_ascii_lowercase())
    })
}

#[cfg(test)]
mod tests {
    use super::{has_secret, without_secret};

    #[test]
    fn a_message_ends_before_a_secret() {
        let token = format!("qd1.my.cluster.{}.YTox.0123456789abcdef.secret.00", "aB".repeat(22));
        let wrapped = format!("{}\n{}", &token[..30], &token[30..]);
        for secret in [&token, &wrapped, r"-----BEGIN PRIVATE KEY-----\nsecret", "MIGHAgEAMBMGx"] {
            assert_eq!(
                without_secret(&format!("cannot read /{secret}: no such file")),
                "cannot read /[hidden, because it looks like a secret or a join token]"
            );
        }
    }

    #[test]
    fn names_and_paths_are_no_secrets() {
        let volume = format!("/var/lib/qd1.d/{}/Token", "0a".repeat(32));
        let pod = format!("qd1.{}.svc.cluster.local:7400", "long-namespace".repeat(4));
        for text in ["qd1.lan,qd2.lan", "QD1.Example.COM", "qd1.", &volume, &pod] {
            assert!(!has_secret(text), "{text}");
        }
    }
}
