//! Decides whether a certificate belongs to a member, or to another host that has had its name.
//!
//! A member reports its first key (`pki/first_key.rs`) through its links, which are tied to its
//! incarnation. A removed host has no links, so it can report nothing until it is added again.

use quorumd_base::NodeId;

use super::records::{JOINS, JoinRecord, NODES, NodeRecord};
use super::store::find;
use crate::node::Node;
use crate::pki::Pin;

/// Whose certificate a host has presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Member,
    OtherHost,
    /// An earlier member of this name, unless the current one has taken over the certificate and
    /// is about to report it.
    Predecessor,
    /// No first key is recorded: the member has yet to report it, or the cluster has no CA.
    Unknown,
}

/// Returns true if `member` has yet to report its first key.
pub(crate) fn is_unreported(node: &Node, name: &str, member: NodeId) -> bool {
    let report = find::<NodeRecord>(node, &format!("{NODES}{name}"));
    report.is_none_or(|report| report.record.node != Some(member.get()))
}

/// Returns the owner of a certificate that has the name of `member`.
pub(crate) fn owner(node: &Node, name: &str, member: NodeId, first_key: Pin) -> Owner {
    // The join is read first, because it is deleted once the report exists.
    let join = find(node, &format!("{JOINS}{name}")).map(|found| found.record);
    let report = find(node, &format!("{NODES}{name}")).map(|found| found.record);
    decide(report.as_ref(), join.as_ref(), member.get(), &first_key.to_string())
}

fn decide(
    report: Option<&NodeRecord>,
    join: Option<&JoinRecord>,
    member: u64,
    first_key: &str,
) -> Owner {
    let reported = report.and_then(|report| report.node.zip(report.first_key.as_deref()));
    let own_join = join.filter(|join| {
        join.replaces != Some(member) && join.added.is_none_or(|added| added == member)
    });

    // Until its first report, a member has the key with which it joined.
    let (known_key, owner) = match (reported, own_join.and_then(|join| join.key.as_deref())) {
        (Some((node, key)), _) if node == member => (key, Owner::Member),
        (_, Some(key)) => (key, Owner::Member),
        (Some((_, key)), None) => (key, Owner::Predecessor),
        (None, None) => return Owner::Unknown,
    };
    if known_key == first_key { owner } else { Owner::OtherHost }
}

#[cfg(test)]
mod tests {
    use super::Owner::{Member, OtherHost, Predecessor, Unknown};
    use super::{JoinRecord, NodeRecord, decide};

    fn report(fields: &str) -> Option<NodeRecord> {
        serde_json::from_str(&format!(r#"{{"trusts":[],"not_after_ms":1{fields}}}"#)).unwrap()
    }

    fn join(fields: &str) -> Option<JoinRecord> {
        let common = r#""address":"a:1","role":"learner","token":"t","expires_ms":1"#;
        serde_json::from_str(&format!("{{{common}{fields}}}")).unwrap()
    }

    #[test]
    fn a_certificate_belongs_to_the_member_that_reported_it_or_joined_with_it() {
        let own = || report(r#","node":2,"first_key":"a""#);
        let earlier = || report(r#","node":1,"first_key":"b""#);
        for (report, join, owners) in [
            (own(), None, [Member, OtherHost]),
            (own(), join(r#","key":"b","replaces":2"#), [Member, OtherHost]),
            (None, join(r#","key":"a""#), [Member, OtherHost]),
            (earlier(), join(r#","key":"a","added":2"#), [Member, OtherHost]),
            (earlier(), join(r#","key":"a","added":0"#), [OtherHost, Predecessor]),
            (earlier(), None, [OtherHost, Predecessor]),
            // The records of formats 1 to 3.
            (report(""), join(""), [Unknown, Unknown]),
            (report(""), join(r#","key":"b","replaces":2"#), [Unknown, Unknown]),
        ] {
            let found = ["a", "b"].map(|key| decide(report.as_ref(), join.as_ref(), 2, key));
            assert_eq!(found, owners, "{report:?}, {join:?}");
        }
    }
}
