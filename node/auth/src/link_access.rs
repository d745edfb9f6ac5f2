//! Recognises the requests of links, which the rules and bans of another region must not decide.
//! Otherwise a source could open this cluster's links, or lock out the one that carries its correction.

use spanmq_access::Subject;
use spanmq_link_protocol::config::{ParseContext, parse_stored};
use spanmq_link_protocol::ids::belongs_to_link;
use spanmq_state::{Link, State};
use spanmq_topic::Subscription;

/// The login that a link's `inbound` rule requires. At least one field is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkLogin {
    pub(crate) username: Option<String>,
    pub(crate) cert_cn: Option<String>,
}

impl LinkLogin {
    /// The logins of all cluster links that name one.
    pub(crate) fn all(state: &State) -> Vec<Self> {
        let Some(identity) = state.cluster().identity() else { return Vec::new() };
        state.links().list().filter_map(|link| Self::of(link, &identity.name)).collect()
    }

    fn of(link: &Link, local_cluster: &str) -> Option<Self> {
        let json = serde_json::from_str(link.config.reveal()).ok()?;
        let link = parse_stored(&json, ParseContext { local_cluster }).ok()?;
        let (username, cert_cn) = (link.inbound.username, link.inbound.cert_cn);
        (username.is_some() || cert_cn.is_some()).then_some(Self { username, cert_cn })
    }

    fn is_of(&self, username: Option<&str>, cert_cn: Option<&str>) -> bool {
        self.username.as_deref().is_none_or(|name| username == Some(name))
            && self.cert_cn.as_deref().is_none_or(|name| cert_cn == Some(name))
    }
}

/// Whether `ban` is a copy, and the client has the login of the link over which that has come.
pub(crate) fn is_own_ban(
    state: &State,
    ban: &str,
    (username, cert_cn): (Option<&str>, Option<&str>),
) -> bool {
    let login = || {
        let source = state.access().copied_from(state.access().login(ban)?)?;
        LinkLogin::of(state.links().get(&source)?, &state.cluster().identity()?.name)
    };
    login().is_some_and(|it| it.is_of(username, cert_cn))
}

/// Whether the topic is below `$LINK`, or the client has the login and the client ID of a link. The
/// latter covers retained sync, which subscribes to ordinary topics.
pub(crate) fn is_link_request(logins: &[LinkLogin], client: &Subject<'_>, topic: &str) -> bool {
    let is_link_topic = |topic: &str| topic.split('/').next() == Some("$LINK");
    topic.starts_with('$')
        && (is_link_topic(topic)
            || Subscription::parse(topic).is_ok_and(|it| is_link_topic(it.filter())))
        || client.client_id.contains(':')
            && belongs_to_link(client.client_id)
            && logins
                .iter()
                .any(|login| login.is_of(client.verified_username(), client.cert_common_name))
}
