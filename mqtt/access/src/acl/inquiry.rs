//! Checks a subscription of a client whose details are only partly known, as after a crash.

use spanmq_topic::matches;

use super::rule::{ClientMatcher, Rule, Topics};
use super::{Acl, Permission, RuleSet, is_reserved};
use crate::client::{Action, Subject};

/// Goes through the rule sources in their order, and collects every permission that the client could
/// get, whatever its unknown details are.
pub struct Inquiry<'a> {
    client: Subject<'a>,
    action: Action,
    filter: &'a str,
    may_allow: bool,
    may_deny: bool,
    /// Whether a rule has matched for certain, so that no later one matters.
    is_closed: bool,
}

impl<'a> Inquiry<'a> {
    /// Of `client`, only the client ID counts, and the username and common name if they are set.
    /// `filter` must be valid, and without `$share/GROUP/`.
    pub fn new(client: Subject<'a>, qos: u8, filter: &'a str) -> Self {
        // No placeholder matches an empty value.
        let client = Subject { zone: "", client_attrs: None, ..client };
        let action = Action::Subscribe { qos };
        Self { client, action, filter, may_allow: false, may_deny: false, is_closed: false }
    }

    pub fn client(&self) -> Subject<'a> {
        self.client
    }

    pub fn add_acl(&mut self, acl: &Acl) {
        self.add_rules(&acl.rules);
    }

    pub fn add_set(&mut self, set: &RuleSet) {
        self.add_rules(set.rules());
    }

    /// Adds a source that could give any answer, such as an HTTP service.
    pub fn add_unknown(&mut self) {
        self.note(Permission::Allow, false);
        self.note(Permission::Deny, true);
    }

    /// Adds the last source with its `no_match`. Returns `None` if the permission depends on an
    /// unknown detail.
    pub fn finish(mut self, last: &Acl) -> Option<Permission> {
        self.add_acl(last);
        self.note(if is_reserved(self.filter) { Permission::Deny } else { last.no_match }, true);
        let permission = if self.may_allow { Permission::Allow } else { Permission::Deny };
        (self.may_allow != self.may_deny).then_some(permission)
    }

    fn add_rules(&mut self, rules: &[Rule]) {
        let reserved = is_reserved(self.filter);
        for rule in rules {
            if self.is_closed {
                return;
            }
            let is_certain = rule.matches_topic(&self.client, self.action, self.filter, reserved);
            if rule.actions.is(self.action)
                && (is_certain || self.may_match_topic(rule, reserved))
                && self.is_client(&rule.who, true)
            {
                self.note(rule.permission, is_certain && self.is_client(&rule.who, false));
            }
        }
    }

    fn note(&mut self, permission: Permission, is_certain: bool) {
        if !self.is_closed {
            self.may_allow |= permission == Permission::Allow;
            self.may_deny |= permission == Permission::Deny;
            self.is_closed = is_certain;
        }
    }

    /// Whether an unknown value of a placeholder could make the rule match the filter.
    fn may_match_topic(&self, rule: &Rule, reserved: bool) -> bool {
        let Topics::List(patterns) = &rule.topics else { return false };
        let needs_name = reserved && rule.permission == Permission::Allow;
        patterns
            .iter()
            .filter(|it| !needs_name || it.has_fixed_first_level())
            .filter_map(|it| it.guess(&self.client, self.filter))
            .any(|guess| matches(self.filter, &guess))
    }

    /// Whether the client matches, if each condition on an unknown detail is `assumed`.
    fn is_client(&self, who: &ClientMatcher, assumed: bool) -> bool {
        use ClientMatcher as Who;
        match who {
            Who::Every(all) => all.iter().all(|who| self.is_client(who, assumed)),
            Who::Any(any) => any.iter().any(|who| self.is_client(who, assumed)),
            Who::Anonymous | Who::Username(_) if self.client.username.is_none() => assumed,
            Who::Attribute(..) | Who::Zone(_) | Who::Listener(_) | Who::Address(_) => assumed,
            Who::All | Who::Nobody | Who::Anonymous | Who::Username(_) | Who::ClientId(_) => {
                who.is(&self.client)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWED: Option<Permission> = Some(Permission::Allow);
    const DENIED: Option<Permission> = Some(Permission::Deny);

    fn inquiry<'a>(username: Option<&'a str>, filter: &'a str) -> Inquiry<'a> {
        let client = Subject {
            client_id: "truck",
            username,
            peer_ip: [0, 0, 0, 0].into(),
            cert_common_name: None,
            client_attrs: None,
            listener: "",
            zone: "default",
            is_superuser: false,
        };
        Inquiry::new(client, 1, filter)
    }

    fn check(rules: &str, username: Option<&str>, filter: &str) -> Option<Permission> {
        inquiry(username, filter).finish(&Acl::parse("acl.conf", rules).unwrap())
    }

    #[test]
    fn condition_on_an_unknown_detail_leaves_the_permission_open() {
        for who in [
            r#"{ipaddr, "10.0.0.0/8"}"#,
            r#"{ipaddr, "0.0.0.0/0"}"#,
            r#"{listener, "ssl:default"}"#,
            r#"{zone, "default"}"#,
            r#"{client_attr, "role", "truck"}"#,
            r#"{username, "ann"}"#,
            r#"{'and', [{clientid, "truck"}, anonymous]}"#,
        ] {
            assert_eq!(check(&format!("{{allow, {who}, all, all}}."), None, "t"), None, "{who}");
            let rules = format!("{{deny, {who}, all, all}}. {{allow, all}}.");
            assert_eq!(check(&rules, None, "t"), None, "{who}");
        }
    }

    #[test]
    fn unknown_detail_does_not_matter_if_all_cases_agree() {
        let near = r#"{ipaddr, "10.0.0.0/8"}"#;
        for (rules, expected) in [
            (format!("{{allow, {near}, all, all}}. {{allow, all}}."), ALLOWED),
            (format!("{{deny, {near}, all, all}}."), DENIED),
            (format!("{{allow, {near}, publish, all}}."), DENIED),
            (format!(r#"{{allow, {near}, all, ["other"]}}."#), DENIED),
            (
                format!(r#"{{deny, {{username, "ann"}}, all, all}}. {{allow, {near}, all, all}}."#),
                DENIED,
            ),
            (format!(r#"{{allow, {{'and', [{near}, {{clientid, "bus"}}]}}, all, all}}."#), DENIED),
            (
                format!(r#"{{allow, {{'or', [{near}, {{clientid, "truck"}}]}}, all, all}}."#),
                ALLOWED,
            ),
        ] {
            assert_eq!(check(&rules, Some("ann"), "t"), expected, "{rules}");
        }
    }

    #[test]
    fn unknown_placeholder_may_stand_for_any_one_level() {
        for name in ["cert_common_name", "zone", "client_attrs.site", "username"] {
            let rules = format!(r#"{{allow, all, all, ["${{{name}}}/${{clientid}}/#"]}}."#);
            let filters = ["north/truck/#", "north/bus/#", "+/truck/#", "$SYS/truck/#"];
            assert_eq!(filters.map(|it| check(&rules, None, it)), [None, DENIED, DENIED, DENIED]);
        }
        let rules = r#"{allow, all, all, ["${username}/#"]}."#;
        assert_eq!(["ann/#", "bob/#"].map(|it| check(rules, Some("ann"), it)), [ALLOWED, DENIED]);
    }

    #[test]
    fn unknown_source_matters_only_if_no_rule_has_decided_before_it() {
        let acl = Acl::parse("acl.conf", r#"{deny, all, all, ["t"]}."#).unwrap();
        for (filter, expected) in [("t", DENIED), ("u", None)] {
            let mut inquiry = inquiry(None, filter);
            inquiry.add_acl(&acl);
            inquiry.add_unknown();
            assert_eq!(inquiry.finish(&acl), expected);
        }
    }
}
