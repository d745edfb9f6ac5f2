//! Body of the fuzz target `acl_rules`: any text must yield rules or an error, never a panic.

use std::net::{IpAddr, Ipv4Addr};

use crate::{Acl, Action, ClientInfo};

/// Parses `data` as a rule file, and checks a few topics against the rules.
///
/// # Panics
/// If parsing the same text twice leads to different decisions.
pub fn acl_rules(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Ok(acl) = Acl::parse("acl.conf", &text) else { return };
    let again = Acl::parse("acl.conf", &text).expect("the same text");
    let client = ClientInfo {
        client_id: "c/+#".into(),
        username: Some("u".into()),
        peer_ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
        cert_common_name: None,
        client_attrs: Default::default(),
        listener: "tcp:default".into(),
        zone: "default".into(),
        is_superuser: false,
    };
    for topic in ["a", "a/b", "$SYS/x", "$LINK/x", "c/+#", "#", "a/+"] {
        for action in [Action::Publish { qos: 1, retain: false }, Action::Subscribe { qos: 2 }] {
            let decision = acl.check(&client, action, topic);
            assert_eq!(decision, again.check(&client, action, topic), "{topic}");
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::acl_rules;

    proptest! {
        #[test]
        fn acl_parser_never_panics(text in "[{}\\[\\],.\"a-z0-9%$#+/ \n]{0,200}") {
            acl_rules(text.as_bytes());
        }

        #[test]
        fn rules_with_arbitrary_topics_never_panic(
            who in prop::sample::select(vec!["all", "{user, \"u\"}", "{ipaddr, \"127.0.0.1\"}", "{'and', [all]}"]),
            topic in "[a-c$#+/%{}]{0,12}",
        ) {
            acl_rules(format!("{{allow, {who}, all, [\"{topic}\", {{eq, \"{topic}\"}}]}}.").as_bytes());
        }
    }

    #[test]
    fn acl_fuzz_target_passes_on_its_stored_corpus() {
        let corpus =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/acl_rules");
        for entry in std::fs::read_dir(corpus).unwrap() {
            acl_rules(&std::fs::read(entry.unwrap().path()).unwrap());
        }
    }
}
