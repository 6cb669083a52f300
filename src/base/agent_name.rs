//! The name under which agents appear wherever a node's name can stand.

use std::fmt;

/// `HOST@RULE` for the agent on one host, or `@RULE` for all agents of a rule. No node, host or
/// rule has an `@` in its own name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentName<'a> {
    /// `None` for all agents of the rule.
    pub host: Option<&'a str>,
    /// The name of the rule, without the `@`.
    pub rule: &'a str,
}

impl<'a> AgentName<'a> {
    /// Returns the name of all agents of a rule.
    pub const fn of_rule(rule: &'a str) -> Self {
        Self { host: None, rule }
    }

    /// Returns `None` for the name of a node.
    pub fn parse(name: &'a str) -> Option<Self> {
        let (host, rule) = name.split_once('@')?;
        Some(Self { host: Some(host).filter(|host| !host.is_empty()), rule })
    }

    /// Returns the rule of `@RULE`, and `None` for any other name.
    pub fn parse_rule(name: &'a str) -> Option<&'a str> {
        Self::parse(name).filter(|name| name.host.is_none()).map(|name| name.rule)
    }

    /// Returns the `@RULE` of this name.
    pub const fn without_host(self) -> Self {
        Self::of_rule(self.rule)
    }
}

impl fmt::Display for AgentName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.host.unwrap_or_default(), self.rule)
    }
}

#[cfg(test)]
mod tests {
    use super::AgentName;

    #[test]
    fn a_name_is_written_as_it_was_read() {
        for (text, host) in [("web1@shop", Some("web1")), ("@shop", None)] {
            let name = AgentName::parse(text).unwrap();
            assert_eq!(name, AgentName { host, rule: "shop" });
            assert_eq!(name.to_string(), text);
            assert_eq!(AgentName::parse_rule(text).is_some(), host.is_none());
        }
        assert_eq!(AgentName::parse("web1"), None);
    }
}
