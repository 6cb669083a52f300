//! Keeps the certificates that a node has replaced, for the case that a clock was wrong.
//!
//! A certificate that was issued under a wrong clock is not valid once the clock is right, and no
//! peer accepts it before its start date. The node then returns to a previous certificate. It
//! cannot know which clock was the right one, so it keeps several.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::{Credentials, PkiError, files};

/// Number of certificates in the file.
const KEPT_MAX: usize = 16;

/// The file beside a node's certificate, with an empty line between any two pairs.
pub(crate) struct PreviousCertificates<'a> {
    path: PathBuf,
    trusted_pem: &'a str,
    /// In the order in which they were replaced.
    pairs: Vec<Pair>,
}

/// A certificate with its key.
pub(crate) struct Pair {
    pub(crate) pem: String,
    pub(crate) credentials: Credentials,
}

impl Pair {
    fn parse(pem: &str, trusted_pem: &str) -> Result<Self, PkiError> {
        let credentials = Credentials::from_undated_pair(pem, trusted_pem)?;
        Ok(Self { pem: format!("{}\n", pem.trim()), credentials })
    }
}

impl<'a> PreviousCertificates<'a> {
    /// Reads the predecessors of the certificate in `own`. Leaves out what is unreadable or from
    /// a retired CA, because this file must never prevent a renewal.
    pub(crate) fn read(own: &Path, trusted_pem: &'a str) -> Self {
        let mut path = own.to_owned();
        path.as_mut_os_string().push(".previous");

        let content = files::read_bounded(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(&content);
        let pairs = text.split("\n\n").filter_map(|pem| Pair::parse(pem, trusted_pem).ok());
        Self { path, trusted_pem, pairs: pairs.collect() }
    }

    /// Adds a pair that is about to be replaced, and writes the file.
    pub(crate) fn keep(mut self, pem: &str) -> Result<(), PkiError> {
        let pair = Pair::parse(pem, self.trusted_pem)?;

        // A node whose clock is far ahead of the signer's renews again and again. Those
        // certificates must not displace all others.
        if self.pairs.iter().any(|kept| nearly_covers(&kept.credentials, &pair.credentials)) {
            return Ok(());
        }

        // The first one stays, in case all others were issued under the wrong clock.
        if self.pairs.len() >= KEPT_MAX {
            self.pairs.remove(1);
        }
        self.pairs.push(pair);

        let texts: Vec<&str> = self.pairs.iter().map(|pair| pair.pem.as_str()).collect();
        files::replace_file(&self.path, 0o600, &texts.join("\n"))
    }

    /// Returns the certificate that ends last among those that have begun, unless that is
    /// `current`. Even if it has expired, it may be good for a renewal.
    pub(crate) fn better_than(self, current: &Credentials, now: SystemTime) -> Option<Pair> {
        let end = |it: &Credentials| (it.not_before() <= now).then(|| it.not_after());
        self.pairs
            .into_iter()
            .filter(|pair| pair.credentials.identity() == current.identity())
            .filter(|pair| end(&pair.credentials) > end(current))
            .max_by_key(|pair| pair.credentials.not_after())
    }
}

/// Returns true if `kept` can stand in for `other`, except in the last hundredth of its life.
fn nearly_covers(kept: &Credentials, other: &Credentials) -> bool {
    let life = other.not_after().duration_since(other.not_before()).unwrap_or_default();
    kept.identity() == other.identity()
        && kept.first_key() == other.first_key()
        && kept.issuer() == other.issuer()
        && kept.not_before() <= other.not_before()
        && kept.not_after() + life / 100 >= other.not_after()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::{Pair, PreviousCertificates};
    use crate::pki::{Authority, CheckedRequest, KeyRequest, Validity};

    fn day(number: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_hours(24 * (20_000 + number))
    }

    /// Issues a certificate on each of the days. Returns the start of the one to use `today`.
    fn choice(days: &[u64], today: u64) -> Option<SystemTime> {
        let authority = Authority::create("blue").unwrap();
        let key = KeyRequest::create().unwrap();
        let request = CheckedRequest::read(key.der()).unwrap();
        let issue = |start: u64| {
            let validity = Validity { not_before: day(start), not_after: day(start + 90) };
            authority.sign(&request, "web1", validity).unwrap() + &key.key_pem()
        };

        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("node.pem.previous"), b"damaged\xff").unwrap();
        let own = directory.path().join("node.pem");
        let read = || PreviousCertificates::read(&own, authority.certificate_pem());
        let (last, replaced) = days.split_last().unwrap();
        for start in replaced {
            read().keep(&issue(*start)).unwrap();
        }

        let current = Pair::parse(&issue(*last), authority.certificate_pem()).unwrap();
        let better = read().better_than(&current.credentials, day(today))?;
        Some(better.credentials.not_before())
    }

    #[test]
    fn a_node_returns_to_the_last_certificate_that_has_begun() {
        assert_eq!(choice(&[0, 60, 125, 200, 4_000], 70), Some(day(60)), "ahead");
        assert_eq!(choice(&[940, 1_000, 0], 1_010), Some(day(1_000)), "behind");
        assert_eq!(choice(&[0, 4_000], 100), Some(day(0)), "expired meanwhile");
        assert_eq!(choice(&[0, 60], 200), None, "all have expired");
        assert_eq!(choice(&[60, 120], 0), None, "none has begun");
    }

    #[test]
    fn many_renewals_leave_a_certificate_from_before_the_wrong_time() {
        let repeated: Vec<u64> = [0, 60].into_iter().chain([200; 20]).collect();
        assert_eq!(choice(&repeated, 100), Some(day(60)));

        let racing: Vec<u64> = (0..20).map(|step| step * 60).collect();
        assert_eq!(choice(&racing, 10), Some(day(0)));
    }
}
