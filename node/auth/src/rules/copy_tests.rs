//! Rules that are copied from another region decide nothing for links.

use spanmq_access::{Action, Subject};
use spanmq_config::{Inputs, load};
use spanmq_state::{AccessRecord, SecretText};

use super::*;

const ROUTE: &str = "$LINK/cluster/route/us";
const LINK: &str = "us:routesync:2bd61c44:1";
const PUBLISH: Action = Action::Publish { qos: 1, retain: false };
const SUBSCRIBE: Action = Action::Subscribe { qos: 1 };

fn dev_node() -> Rules {
    let inputs = Inputs { file: Some("spanmq.conf".into()), ..Inputs::default() };
    let mut config = load(&inputs, |_| Ok(String::new())).unwrap().config;
    config.dev = true;
    Rules::load(&config).unwrap()
}

fn with_rules(text: &str, is_copy: bool) -> Rules {
    let rules = dev_node();
    rules.follow(Some(ClusterRules { revision: 1, text: text.into(), is_copy }));
    rules
}

fn with_set(permission: &str, topic: &str, is_copy: bool) -> Rules {
    let marker = if is_copy { r#""copy":true,"# } else { "" };
    let rule = format!(r#"{{"permission":"{permission}","action":"all","topic":"{topic}"}}"#);
    let record = SecretText::new(format!(r#"{{{marker}"v":1,"rules":[{rule}]}}"#));
    let rules = dev_node();
    let mut next = InForce::clone(&rules.in_force.load());
    next.database.set(RuleOwner::All, Some(AccessRecord { record, revision: 1 }));
    rules.put_in_force(Arc::new(next));
    rules
}

fn may(rules: &Rules, [client_id, username]: [&str; 2], action: Action, topic: &str) -> bool {
    let client = Subject {
        client_id,
        username: Some(username),
        peer_ip: [127, 0, 0, 1].into(),
        cert_common_name: None,
        client_attrs: None,
        listener: "tcp:default",
        zone: "default",
        is_superuser: false,
    };
    rules.in_force.load().check(&client, action, topic).is_allowed()
}

#[test]
fn only_local_rules_deny_link_topics() {
    for is_copy in [false, true] {
        for rules in [with_rules("{deny, all}.", is_copy), with_set("deny", "$LINK/#", is_copy)] {
            assert_eq!(may(&rules, [LINK, "any"], PUBLISH, ROUTE), is_copy);
            let shared = "$share/g/$LINK/cluster/resp/us/a";
            assert_eq!(may(&rules, [LINK, "any"], SUBSCRIBE, shared), is_copy);
        }
    }
}

#[test]
fn only_local_rules_allow_link_topics() {
    for is_copy in [false, true] {
        let text = r#"{allow, all, all, ["$LINK/#"]}."#;
        for rules in [with_rules(text, is_copy), with_set("allow", "$LINK/#", is_copy)] {
            assert_eq!(may(&rules, ["truck", "any"], PUBLISH, ROUTE), !is_copy);
        }
    }
}

#[test]
fn copied_rules_decide_other_topics_as_local_ones_do() {
    for is_copy in [false, true] {
        let rules = with_rules(r#"{allow, all, all, ["a", "$SYS/a"]}."#, is_copy);
        let found = ["a", "$SYS/a", "b"].map(|it| may(&rules, ["truck", "any"], PUBLISH, it));
        assert_eq!(found, [true, true, false]);
    }
}

#[test]
fn copied_rules_spare_the_retained_reader_only_with_the_login_of_a_link() {
    for is_copy in [false, true] {
        for rules in [with_rules("{deny, all}.", is_copy), with_set("deny", "#", is_copy)] {
            let login = LinkLogin { username: Some("from-us".into()), cert_cn: None };
            assert_eq!(rules.set_link_logins(vec![login]), is_copy);
            assert_eq!(may(&rules, ["us:retained", "from-us"], SUBSCRIBE, "a/#"), is_copy);
            assert!(!may(&rules, ["us:retained", "ann"], SUBSCRIBE, "a/#"));
            assert!(!may(&rules, ["truck", "from-us"], SUBSCRIBE, "a/#"));
        }
    }
}
