//! Determines when certificates expire, and how urgent a warning is.
//!
//! `daemon/`, `api/` and `telemetry/` show the warnings.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorumd_support::os::{rfc3339, since_1970};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::Credentials;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The operator is warned when less than the longest of these times is left, and again at each
/// shorter one.
const WARNINGS: [Duration; 3] = [DAY, Duration::from_secs(7 * DAY.as_secs()), EXPIRY_WARNING];

/// How long before its expiry a certificate is reported: thirty days.
pub const EXPIRY_WARNING: Duration = Duration::from_secs(30 * DAY.as_secs());

/// The owner of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpiryKind {
    /// A trusted root.
    Authority,
    /// This node.
    Own,
}

/// How this node gets its next certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Renewal {
    /// The daemon renews the certificate, and its last attempt did not fail.
    Automatic,
    /// An operator issues a new certificate and replaces the files.
    #[default]
    ByHand,
    /// The daemon renews the certificate, and its last attempt failed for this reason.
    Failed(String),
}

/// The expiry of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The owner of the certificate.
    pub kind: ExpiryKind,
    /// The subject of the certificate. This is foreign text, so control characters in it are
    /// escaped.
    pub subject: String,
    /// The last moment at which the certificate is valid.
    pub not_after: SystemTime,
    /// How the certificate is renewed. CAs are always renewed manually.
    pub renewal: Renewal,
}

impl Expiry {
    /// Returns the expiry of the node's own certificate, followed by those of the trusted roots.
    pub(super) fn of(credentials: &Credentials) -> Vec<Expiry> {
        let own = Expiry {
            kind: ExpiryKind::Own,
            subject: credentials.identity().to_string(),
            not_after: credentials.not_after(),
            renewal: Renewal::ByHand,
        };
        let roots = credentials.authorities.iter().filter_map(|root| {
            let (_, parsed) = X509Certificate::from_der(root).ok()?;
            let subject = parsed.subject().to_string().escape_debug().to_string();
            let kind = ExpiryKind::Authority;
            let renewal = Renewal::ByHand;
            Some(Expiry { kind, subject, not_after: not_after(root)?, renewal })
        });
        [own].into_iter().chain(roots).collect()
    }

    /// Returns how long the certificate is still valid, or `None` if it has expired.
    pub fn left(&self, now: SystemTime) -> Option<Duration> {
        self.not_after.duration_since(now).ok()
    }

    /// Returns how urgent a warning is: 0 for no warning, 1 within thirty days of the expiry, 2
    /// within seven, 3 within one, and 4 after the expiry.
    ///
    /// A certificate that the daemon renews needs no warning. If its renewal fails, the urgency is
    /// at least 1.
    pub fn urgency(&self, now: SystemTime) -> u8 {
        let Some(left) = self.left(now) else { return 4 };
        let by_time = (1..).zip(WARNINGS.iter().rev()).filter(|(_, most)| left <= **most).count();
        match self.renewal {
            Renewal::Automatic => 0,
            Renewal::ByHand => by_time as u8,
            Renewal::Failed(_) => by_time.max(1) as u8,
        }
    }

    /// Returns the expiry as a date in the form of RFC 3339.
    pub fn date(&self) -> String {
        rfc3339(since_1970(self.not_after))
            .unwrap_or_else(|| "a date after the year 9999".to_owned())
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            ExpiryKind::Authority => "the authority",
            ExpiryKind::Own => "the certificate",
        };
        write!(f, "{what} {} is valid until {}: ", self.subject, self.date())?;
        match (self.kind, &self.renewal) {
            (ExpiryKind::Authority, _) => f.write_str("rotate it (docs/operations/cluster.md)"),
            (ExpiryKind::Own, Renewal::Automatic) => f.write_str("the daemon renews it itself"),
            (ExpiryKind::Own, Renewal::ByHand) => f.write_str("issue a new one for this node"),
            (ExpiryKind::Own, Renewal::Failed(reason)) => {
                write!(f, "its automatic renewal failed: {reason}")
            }
        }
    }
}

/// Returns the last moment at which a certificate is valid, or `None` if the certificate is
/// unreadable or expired before 1970.
pub fn not_after(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}
