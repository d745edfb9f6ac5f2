//! Limits the subscriptions of a linked cluster's login to the `send` of its link. Retained sync reads
//! values and digests as an ordinary client, which would otherwise get whatever the access rules allow.

use spanmq_access::Subject;
use spanmq_link_protocol::binding::InboundRule;
use spanmq_link_protocol::config::{LinkConfig, ParseContext, parse_stored};
use spanmq_link_protocol::ids::belongs_to_link;
use spanmq_sites::Invitee;
use spanmq_state::State;
use spanmq_topic::{Subscription, TopicFilter, is_subset};

/// What the remotes of all cluster links may read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkLimits(Vec<Limit>);

#[derive(Debug, PartialEq, Eq)]
struct Limit {
    name: String,
    is_enabled: bool,
    inbound: InboundRule,
    /// The link's `send` with its local prefix.
    send: Option<Vec<TopicFilter>>,
}

impl Limit {
    fn allows(&self, filter: &str) -> bool {
        self.send.as_ref().is_none_or(|send| send.iter().any(|it| is_subset(filter, it)))
    }

    fn has_prefix(&self, client: &Subject<'_>) -> bool {
        self.inbound.clientid_prefix.as_ref().is_none_or(|it| client.client_id.starts_with(it))
    }

    /// A login counts under any client ID. A rule without a login covers only the IDs of a link.
    fn is_remote(&self, client: &Subject<'_>) -> bool {
        match (self.inbound.username.as_deref(), self.inbound.cert_cn.as_deref()) {
            (None, None) => {
                !self.inbound.is_empty()
                    && self.has_prefix(client)
                    && belongs_to_link(client.client_id)
            }
            (username, cert_cn) => {
                username.is_none_or(|it| client.username == Some(it))
                    && cert_cn.is_none_or(|it| client.cert_common_name == Some(it))
            }
        }
    }
}

impl LinkLimits {
    pub(crate) fn of(state: &State) -> Self {
        let Some(identity) = state.cluster().identity() else { return Self::default() };
        Self::new(state.links().list().filter_map(|stored| {
            let json = serde_json::from_str(stored.config.reveal()).ok()?;
            let link = parse_stored(&json, ParseContext { local_cluster: &identity.name }).ok()?;
            Some(LinkConfig { enable: stored.enable, ..link })
        }))
    }

    fn new(links: impl Iterator<Item = LinkConfig>) -> Self {
        let links = Vec::from_iter(links.filter(LinkConfig::is_cluster_link));
        // A change of the limits rechecks all subscriptions, so keep none where none applies.
        let is_invited = |link: &LinkConfig| Invitee::of_login(&link.clientid).is_some();
        if !links.iter().any(|link| link.send_limit.is_some() || is_invited(link)) {
            return Self::default();
        }
        let limit = |link: LinkConfig| Limit {
            send: link.local_send_limit(),
            name: link.name,
            is_enabled: link.enable,
            inbound: link.inbound,
        };
        Self(links.into_iter().map(limit).collect())
    }

    /// Whether the client is the remote of a link that does not let all topics of `subscription` leave.
    pub(crate) fn withholds(&self, client: &Subject<'_>, subscription: &str) -> bool {
        let allows = |link: &Limit| {
            Subscription::parse(subscription).is_ok_and(|it| link.allows(it.filter()))
        };
        if subscription.starts_with("$LINK/") {
            return false;
        }
        // An invitation grants nothing before its link exists, or while that is disabled.
        if let Some((Invitee::Cluster, name)) = Invitee::of_login(client.client_id) {
            return !self.0.iter().any(|it| it.name == name && it.is_enabled && allows(it));
        }
        // Links that share a login differ by their client IDs. Any of them may be the client's.
        let of_login = || self.0.iter().filter(|it| it.is_remote(client));
        let has_own = of_login().any(|it| it.has_prefix(client));
        let mut links = of_login().filter(|it| !has_own || it.has_prefix(client)).peekable();
        links.peek().is_some() && !links.any(allows)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use serde_json::{Value, json};
    use spanmq_link_protocol::config::merge;

    use super::*;

    fn limits(links: &[Value]) -> LinkLimits {
        LinkLimits::new(links.iter().map(|more| {
            let mut link = json!({ "name": "eu", "server": "h", "topics": [], "send": ["a/#"] });
            merge(&mut link, more);
            parse_stored(&link, ParseContext { local_cluster: "us" }).unwrap()
        }))
    }

    /// Whether `a/1` and `#` are withheld.
    fn withheld(limits: &LinkLimits, client_id: &str, username: &str) -> [bool; 2] {
        let client = Subject {
            client_id,
            username: Some(username),
            peer_ip: Ipv4Addr::LOCALHOST.into(),
            cert_common_name: None,
            client_attrs: None,
            listener: "",
            zone: "",
            is_superuser: true,
        };
        assert!(!limits.withholds(&client, "$LINK/cluster/resp/eu/n1"));
        ["a/1", "#"].map(|filter| limits.withholds(&client, filter))
    }

    #[test]
    fn invited_login_reads_only_the_send_of_its_enabled_link() {
        let of = |links: &[Value]| withheld(&limits(links), "spanmq-link:eu:x", "spanmq-link:eu");
        assert_eq!(of(&[json!({})]), [false, true]);
        assert_eq!(of(&[json!({ "send": null, "clientid": "spanmq-link:us" })]), [false, false]);
        assert_eq!(of(&[json!({ "enable": false })]), [true, true]);
        assert_eq!(of(&[json!({ "local_prefix": "eu/" })]), [true, true]);
        assert_eq!(of(&[]), [true, true]);
    }

    #[test]
    fn login_of_a_remote_is_limited_under_any_client_id() {
        let inbound = |prefix| json!({ "username": "clink", "clientid_prefix": prefix });
        let asia = json!({ "name": "asia", "send": null, "inbound": inbound("asia-") });
        let (one, both) = ([json!({ "inbound": inbound("eu-") })], |eu| [eu, asia]);
        assert_eq!(withheld(&limits(&one), "any", "clink"), [false, true]);
        assert_eq!(withheld(&limits(&one), "eu-1", "device"), [false, false]);
        let both = limits(&both(one[0].clone()));
        assert_eq!(withheld(&both, "eu-1", "clink"), [false, true]);
        assert_eq!(withheld(&both, "asia-1", "clink"), [false, false]);
    }
}
