//! The control messages that two SpanMQ clusters exchange besides routes and reports (decision 58).
//!
//! They are JSON objects at QoS 0. A cluster link sends them on its route topic, a site on its report
//! topic, and a hub on [`crate::topics::site_control`].

use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};
use spanmq_trace::{Page, Selector};

use crate::config::SiteTopics;

/// The CONNACK user property with which a cluster announces that it reads control messages.
pub const CONTROL_OFFER: (&str, &str) = ("spanmq-control", "1");
/// The packet ID of a site's subscription to the control messages of its hub.
pub const SUBSCRIBE_ID: NonZeroU16 = NonZeroU16::new(u16::MAX - 1).expect("not zero");
/// A larger control message is ignored.
const BYTES_MAX: usize = 256 << 10;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Control {
    Trace {
        id: String,
        news: TraceNews,
    },
    Edit(HubEdit),
    Renew(Renewal),
    /// The token with which an invited cluster invites the other in return.
    Counterpart(String),
}

/// What one side says about a trace that both share. Topics are named as they cross the link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceNews {
    /// Asks the receiver to record for `seconds`. A repetition can only shorten that.
    Start {
        selector: Selector,
        seconds: u64,
    },
    Refused,
    Events {
        node: String,
        page: Page,
    },
    /// Traced messages were published to these topics. The receiver records why it lacks any.
    Topics(Vec<String>),
}

/// The topics that a hub has set for a site after inviting it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HubEdit {
    /// The time of the edit at the hub, which identifies it.
    pub edited_ms: u64,
    pub to_site: Vec<String>,
    pub from_site: Vec<String>,
    /// The topics that the hub had set as of the site's last edit. `None` if the hub's record of the
    /// site does not go back that far, because 0.4.0 has stored the edit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerTopics>,
    /// The topics that the hub keeps in force while a direction awaits approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_force: Option<SiteTopics>,
}

/// The topics that a hub had set for a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerTopics {
    /// The edit that has set them. `None` for those of the invitation.
    pub edited_ms: Option<u64>,
    pub to_site: Vec<String>,
    pub from_site: Vec<String>,
}

/// Asks an invited site or cluster to replace its login, and perhaps what it trusts (decision 69).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The digest of the key that is to be replaced.
    pub key: String,
    /// The ID of the certificates that the receiver trusts afterwards. Its new key begins with it.
    pub trust: String,
    /// Those certificates in base64, unless the receiver has them.
    pub authorities: Option<Vec<String>>,
    /// The ID of the receiver's present certificates, if it must replace its key even though it refuses
    /// the new ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_trust: Option<String>,
}

impl Renewal {
    /// What is left to do for a receiver that refuses the certificates.
    #[must_use]
    pub fn login_only(&self) -> Option<Self> {
        let trust = self.kept_trust.clone()?;
        Some(Self { key: self.key.clone(), trust, authorities: None, kept_trust: None })
    }
}

impl FormerTopics {
    pub fn topics(&self) -> SiteTopics {
        SiteTopics { to_site: self.to_site.clone(), from_site: self.from_site.clone() }
    }
}

impl HubEdit {
    /// The key of the replicated setting in which a site stores the `edited_ms` that it has applied.
    pub fn key(link: &crate::config::LinkConfig) -> String {
        format!("links.edited/{}/{}", link.name, link.clientid)
    }
}

impl Control {
    /// Whether a payload on a route topic is JSON, and not an Erlang term.
    pub fn is_json(payload: &[u8]) -> bool {
        payload.starts_with(b"{")
    }

    /// `None` for anything else, including the control messages of later versions.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(Some(payload).filter(|it| it.len() <= BYTES_MAX)?).ok()
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a control message has string keys only")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hub::SiteReport;

    #[test]
    fn control_messages_keep_their_format_and_differ_from_reports() {
        let text = br#"{"trace":{"id":"t","news":{"topics":["a/1"]}}}"#;
        let news = TraceNews::Topics(vec!["a/1".into()]);
        assert_eq!(Control::Trace { id: "t".into(), news }.encode(), text);
        assert!(Control::is_json(text) && Control::parse(text).is_some());
        assert!(Control::parse(&serde_json::to_vec(&SiteReport::default()).unwrap()).is_none());
    }
}
