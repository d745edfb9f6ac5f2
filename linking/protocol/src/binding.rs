//! Decides which MQTT clients may act as a given remote cluster (A-7, K4).

use serde::{Deserialize, Serialize};

/// An authenticated MQTT client, as the broker saw it at CONNECT.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientIdentity {
    pub client_id: String,
    pub username: Option<String>,
    /// Common name of a verified client certificate.
    pub cert_cn: Option<String>,
}

/// The identity that a remote's name is bound to if the link has no `inbound` rule: the client's
/// certificate if it has one, otherwise its username.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum Principal {
    #[display("certificate {}", crate::reason::bounded(_0))]
    Certificate(String),
    #[display("user {}", crate::reason::bounded(_0))]
    User(String),
    /// A client without certificate or username. All such clients count as the same principal.
    #[display("an anonymous client")]
    Anonymous,
}

impl Principal {
    pub fn of(client: &ClientIdentity) -> Principal {
        match (&client.cert_cn, &client.username) {
            (Some(name), _) => Principal::Certificate(name.clone()),
            (None, Some(name)) => Principal::User(name.clone()),
            (None, None) => Principal::Anonymous,
        }
    }
}

impl Principal {
    /// The form stored in the replicated state: `cert:NAME`, `user:NAME` or `anonymous`.
    pub fn to_text(&self) -> String {
        match self {
            Principal::Certificate(name) => format!("cert:{name}"),
            Principal::User(name) => format!("user:{name}"),
            Principal::Anonymous => "anonymous".to_owned(),
        }
    }

    /// Parses the output of [`Self::to_text`].
    pub fn from_text(text: &str) -> Option<Principal> {
        match text.split_once(':') {
            Some(("cert", name)) => Some(Principal::Certificate(name.to_owned())),
            Some(("user", name)) => Some(Principal::User(name.to_owned())),
            _ => (text == "anonymous").then_some(Principal::Anonymous),
        }
    }
}

/// A link's `inbound` rule: a client may act as the remote only if it matches every field that is
/// set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InboundRule {
    pub clientid_prefix: Option<String>,
    pub username: Option<String>,
    pub cert_cn: Option<String>,
}

impl InboundRule {
    /// Whether the rule has no conditions, in which case it does not apply.
    pub fn is_empty(&self) -> bool {
        *self == InboundRule::default()
    }

    pub fn admits(&self, client: &ClientIdentity) -> bool {
        let prefix = self.clientid_prefix.as_deref().unwrap_or_default();
        client.client_id.starts_with(prefix)
            && (self.username.is_none() || self.username == client.username)
            && (self.cert_cn.is_none() || self.cert_cn == client.cert_cn)
    }
}

/// Whether `client` may act as a link's remote. If `rule` is not empty, only the rule decides.
/// Otherwise the client must have the identity `holder`, under which the remote's active actors
/// connected; if there is none, any client may.
pub fn may_act_as(client: &ClientIdentity, rule: &InboundRule, holder: Option<&Principal>) -> bool {
    if !rule.is_empty() {
        return rule.admits(client);
    }
    holder.is_none_or(|holder| *holder == Principal::of(client))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: &str, user: Option<&str>, cn: Option<&str>) -> ClientIdentity {
        ClientIdentity {
            client_id: id.into(),
            username: user.map(Into::into),
            cert_cn: cn.map(Into::into),
        }
    }

    #[test]
    fn without_an_inbound_rule_only_the_first_client_identity_is_admitted() {
        let rule = InboundRule::default();
        let first = client("a", Some("clink"), None);
        assert!(may_act_as(&first, &rule, None));
        let holder = Principal::of(&first);
        assert!(may_act_as(&client("b", Some("clink"), None), &rule, Some(&holder)));
        assert!(!may_act_as(&client("a", Some("other"), None), &rule, Some(&holder)));
        assert!(!may_act_as(&client("a", None, None), &rule, Some(&holder)));
    }

    #[test]
    fn principal_round_trips_through_text() {
        let user = |name: &str| Principal::User(name.into());
        let all = [user("a:b"), user(""), Principal::Certificate("user:x".into())];
        for principal in all.into_iter().chain([Principal::Anonymous]) {
            assert_eq!(Principal::from_text(&principal.to_text()), Some(principal));
        }
        assert_eq!(Principal::from_text("nobody:x"), None);
    }

    #[test]
    fn certificate_and_user_of_one_name_are_different_principals() {
        let holder = Principal::of(&client("a", Some("x"), Some("clink")));
        assert_eq!(holder, Principal::Certificate("clink".into()));
        assert!(!may_act_as(
            &client("a", Some("clink"), None),
            &InboundRule::default(),
            Some(&holder)
        ));
    }

    #[test]
    fn with_an_inbound_rule_only_clients_matching_all_its_fields_are_admitted() {
        let rule = InboundRule {
            clientid_prefix: Some("clink-us-".into()),
            username: Some("clink".into()),
            cert_cn: None,
        };
        let stranger = Principal::User("squatter".into());
        assert!(may_act_as(&client("clink-us-1", Some("clink"), None), &rule, Some(&stranger)));
        assert!(!may_act_as(&client("clink-eu-1", Some("clink"), None), &rule, None));
        assert!(!may_act_as(&client("clink-us-1", Some("squatter"), None), &rule, Some(&stranger)));
    }
}
