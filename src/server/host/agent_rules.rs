//! The rules for agents, and the user ids under which they own leases and idempotency keys.

use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use quorumd_base::NamePattern;
use quorumd_engine::state::QueueKind;
use ring::digest::{SHA256, digest};

use super::AccessRuleOptions;

/// Far above the ids that hosts give to their users and containers.
const UIDS: Range<u32> = 4_100_000_000..4_200_000_000;
/// Stands for the default of `max_leases` in a fingerprint. It is the default of 0.5.0, so that
/// members with the same file agree during an upgrade.
const DEFAULT_LEASES_MARK: Option<u64> = Some(1_000);

/// One rule for agents. Its own limits count on each member, and those of `rights` in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentRuleOptions {
    /// Its name, patterns and quotas.
    pub rights: AccessRuleOptions,
    /// True if the rule does not set `max_leases`.
    pub has_default_leases: bool,
    /// True if the rule does not set `max_rate`.
    pub has_default_rate: bool,
    /// The keys of its tokens.
    pub keys: BTreeSet<String>,
    /// The largest number of agents.
    pub max_connections: u64,
    /// The largest number of open requests.
    pub max_streams: u64,
    /// The largest number of requests per second.
    pub max_rate: u64,
}

impl AgentRuleOptions {
    /// Returns the user id of its agents. It is stored, so a new version must compute the same one.
    pub fn uid(&self) -> u32 {
        let hash = digest(&SHA256, self.rights.name.as_bytes());
        let hash = u32::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
        UIDS.start + hash % (UIDS.end - UIDS.start)
    }

    /// Returns the patterns of the queues of one kind that its agents may read.
    pub(crate) fn readable_queues(&self, kind: QueueKind) -> Vec<NamePattern> {
        let usable = match kind {
            QueueKind::Barrier | QueueKind::Lock => &self.rights.lock,
            QueueKind::Election => &self.rights.campaign,
        };
        let texts = self.rights.read.iter().chain(usable);
        texts.filter_map(|text| NamePattern::parse(text).ok()).collect()
    }
}

/// Returns true if this user id may be that of a rule for agents.
pub(crate) fn is_agent_uid(uid: u32) -> bool {
    UIDS.contains(&uid)
}

/// Returns a text that is equal on members with the same keys, rights and quotas, in any order.
pub(super) fn fingerprint<'a>(rules: impl Iterator<Item = &'a AgentRuleOptions>) -> String {
    let rules = BTreeSet::from_iter(rules.map(|rule| {
        let AgentRuleOptions { rights, keys, .. } = rule;
        let leases = if rule.has_default_leases { DEFAULT_LEASES_MARK } else { rights.max_leases };
        let lists = [&rights.read, &rights.write, &rights.lock, &rights.campaign];
        (&rights.name, keys, lists.map(BTreeSet::from_iter), leases, rights.max_bytes)
    }));
    let json = serde_json::to_vec(&rules).expect("texts and numbers can be serialized");
    BASE64_STANDARD_NO_PAD.encode(digest(&SHA256, &json))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::{AccessOptions, AccessRules, Facts, RequiredRight, Subject};

    #[test]
    fn local_callers_and_agents_share_no_rule_and_no_lease() {
        let locks = |name: &str| AccessRuleOptions {
            name: name.into(),
            lock: vec![name.into()],
            ..Default::default()
        };
        let everybody = AccessRuleOptions { uids: vec![(0, u32::MAX)], ..locks("local") };
        let keys = ["key".to_owned()].into();
        let shop = AgentRuleOptions { rights: locks("shop"), keys, ..Default::default() };
        let uid = shop.uid();
        assert_eq!(uid, 4_175_025_107);

        let options = AccessOptions { rules: Some(vec![everybody]), ..Default::default() };
        let rules = AccessRules::new(&options).with_agents(&[shop]);
        let may = |subject: &Subject| {
            let lock = |name: &'static str| {
                rules.authorize(subject, &[RequiredRight::Lock(name.into())]).is_ok()
            };
            [lock("local"), lock("shop"), rules.authorize_lease(subject, uid).is_ok()]
        };
        assert_eq!(may(&rules.agent("key").unwrap()), [false, true, true]);
        assert_eq!(may(&Subject::described(54_321, Facts::default())), [true, false, false]);
        assert_eq!(may(&Subject::described(uid + 1, Facts::default())), [true, false, false]);
        assert_eq!(may(&Subject::described(uid, Facts::default())), [false; 3]);
    }
}
