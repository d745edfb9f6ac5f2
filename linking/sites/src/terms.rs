//! What a site may send and receive, and where it finds the hub.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use spanmq_access::Grant;
use spanmq_link_protocol::config::{Region, SiteTopics};
use spanmq_link_protocol::topics::{self, site_control, site_demand, site_report};
use spanmq_topic::{TopicFilter, union};

use crate::Invitee;
use crate::filters::joined;

pub(crate) const FILTERS_MAX: usize = 100;

/// The part of an invitation that is not secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// The hub's address, in the format of a link's `server` setting.
    pub server: String,
    pub plaintext: bool,
    /// The CA certificates in base64. If empty, the site trusts its system's root certificates.
    pub authorities: Vec<String>,
    /// Filters of the topics that the site receives, in the site's namespace, without `prefix`.
    pub to_site: Vec<String>,
    pub from_site: Vec<String>,
    /// Further filters that later edits may use without the approval of the site's operator.
    #[serde(skip_serializing_if = "SiteTopics::is_empty")]
    pub ceiling: SiteTopics,
    /// The prefix that the site's topics have at the hub.
    pub prefix: String,
    pub sync_retained: bool,
    /// If true, the site sends only those `from_site` topics that have a subscriber at the hub;
    /// otherwise it sends all of them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub on_demand: bool,
    /// The topic, without `prefix`, on which the hub retains whether the site is connected. Empty
    /// for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub state_topic: String,
    /// The age at which the hub drops the messages that are queued for the site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_s: Option<u32>,
    /// Whether the site may continue a trace at the hub. Its link allows the reverse at first.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_trace: bool,
    /// The name to verify in the hub's certificate, if it is not that of `server`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// Whether the invitation is for a cluster link.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cluster: bool,
    /// The `region` settings of both halves of a cluster link.
    #[serde(skip_serializing_if = "is_unset")]
    pub region: Region,
}

fn is_unset(region: &Region) -> bool {
    !region.is_set()
}

/// Why an invitation could not be issued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadTerms {
    #[error("name: use 1 to 64 letters, digits, `-`, `_` or `.`, beginning with a letter or digit")]
    Name,
    #[error("to_site, from_site: give at least one topic filter, and at most {FILTERS_MAX} each")]
    FilterCount,
    #[error("ceiling: give at most {FILTERS_MAX} topic filters for each direction")]
    CeilingCount,
    #[error("{field}: {filter:?} cannot be used: {why}")]
    Filter { field: &'static str, filter: String, why: String },
    #[error("prefix: it must end with `/` and contain no wildcard, like plants/17/")]
    Prefix,
    #[error("the token would be too long; give fewer CA certificates or topic filters")]
    TooLong,
    #[error("the site could not create this link: {0}")]
    Link(String),
}

impl Terms {
    pub fn invitee(&self) -> Invitee {
        if self.is_cluster { Invitee::Cluster } else { Invitee::Site }
    }

    /// Sets these DER certificates as the only CAs that the site trusts.
    pub fn trust(&mut self, certificates: &[impl AsRef<[u8]>]) {
        self.authorities = certificates.iter().map(|der| BASE64_STANDARD.encode(der)).collect();
    }

    /// SHA-256 of each CA certificate, as `openssl x509 -fingerprint -sha256` prints it.
    pub fn fingerprints(&self) -> Vec<String> {
        let hex = |der| Sha256::digest(der).iter().map(|byte| format!("{byte:02X}")).collect();
        self.certificates().map(hex).map(|bytes: Vec<_>| bytes.join(":")).collect()
    }

    /// The CA certificates in DER.
    pub fn certificates(&self) -> impl Iterator<Item = Vec<u8>> {
        self.authorities.iter().flat_map(|text| BASE64_STANDARD.decode(text))
    }

    /// Whether the site trusts the hub's self-signed certificates.
    pub fn is_pinned(&self) -> bool {
        self.server_name.as_deref() == Some(spanmq_tls::CLUSTER_NAME)
    }

    pub fn topics(&self) -> SiteTopics {
        SiteTopics { to_site: self.to_site.clone(), from_site: self.from_site.clone() }
    }

    /// The ceiling of a site that accepts these terms. A cluster has none, because nobody edits its link.
    pub fn full_ceiling(&self) -> Option<SiteTopics> {
        let topics = self.topics();
        (!self.is_cluster).then(|| SiteTopics::from_fn(|it| joined(&topics[it], &self.ceiling[it])))
    }

    /// The `from_site` filters in the hub's namespace, that is, with `prefix`.
    pub fn sent_at_hub(&self) -> Vec<String> {
        self.at_hub(&self.from_site).collect()
    }

    /// The `to_site` filters in the hub's namespace.
    pub fn received_at_hub(&self) -> Vec<String> {
        self.at_hub(&self.to_site).collect()
    }

    fn state_topic(&self) -> Option<&str> {
        Some(self.state_topic.as_str()).filter(|topic| !topic.is_empty())
    }

    fn at_hub(&self, filters: &[String]) -> impl Iterator<Item = String> {
        filters.iter().map(|filter| format!("{}{filter}", self.prefix))
    }

    /// The publish and subscribe permissions of `site` at the hub; everything else is denied.
    pub fn grant(&self, site: &str) -> Option<Grant> {
        if self.is_cluster {
            // Retained sync subscribes as an ordinary client. The link's `send` limits that, and may
            // change during a connection (`node/auth/src/link_limits.rs`).
            let rights = json!({
                "pub": [topics::route(site), topics::message(site)],
                "sub": [topics::response(site, "#"), "#"],
            });
            return Grant::new(&rights, &Value::Null, None).ok();
        }
        let state = self.state_topic().map(|topic| format!("{}{topic}", self.prefix));
        let sent: Vec<_> =
            self.at_hub(&self.from_site).chain(state).chain([site_report(site)]).collect();
        let control = [site_demand(site), site_control(site)];
        let received: Vec<_> = self.at_hub(&self.to_site).chain(control).collect();
        let grant = Grant::new(&json!({ "pub": sent, "sub": received }), &Value::Null, None).ok();
        Some(grant?.with_max_age(self.max_age_s))
    }

    /// Validates the terms and removes redundant filters, which a link would refuse.
    pub(crate) fn checked(mut self) -> Result<Self, BadTerms> {
        if !(1..=FILTERS_MAX).contains(&self.to_site.len().max(self.from_site.len())) {
            return Err(BadTerms::FilterCount);
        }
        if self.ceiling.to_site.len().max(self.ceiling.from_site.len()) > FILTERS_MAX {
            return Err(BadTerms::CeilingCount);
        }
        if self.prefix.contains(['+', '#']) || self.prefix.ends_with(|last| last != '/') {
            return Err(BadTerms::Prefix);
        }
        if let Some(topic) = self.state_topic() {
            filter("state_topic", &self.prefix, topic)?;
        }
        for (field, texts) in [
            ("to_site", &mut self.to_site),
            ("from_site", &mut self.from_site),
            ("ceiling.to_site", &mut self.ceiling.to_site),
            ("ceiling.from_site", &mut self.ceiling.from_site),
        ] {
            texts.sort();
            texts.dedup();
            let filters = texts.iter().map(|text| filter(field, &self.prefix, text));
            let filters = filters.collect::<Result<Vec<_>, _>>()?;
            let covered = union(&filters).redundant;
            texts.retain(|text| !covered.iter().any(|filter| filter.as_str() == text));
        }
        Ok(self)
    }

    /// The settings of the site's link, as a merge patch.
    pub(crate) fn settings(&self) -> Value {
        let authorities = pem(&self.authorities);
        let mut settings = json!({
            "server": self.server,
            "ssl": {
                "enable": !self.plaintext,
                "verify": "verify_peer",
                "cacertfile": Some(authorities).filter(|text| !text.is_empty()),
            },
            "topics": self.to_site,
            "send": self.from_site,
            "retained": self.sync_retained.then_some("sync"),
            "allow_trace": self.allow_trace.then_some(true),
        });
        if let Some(name) = &self.server_name {
            settings["ssl"]["server_name_indication"] = json!(name);
        }
        if self.is_cluster {
            let Region { clients, logins_from } = &self.region;
            settings["region"] = json!({ "clients": clients, "logins_from": logins_from });
        } else {
            settings["protocol"] = json!("mqtt");
            // Only MQTT 5.0 lets the hub send the site the reason for a refusal.
            settings["mqtt"] = json!({ "version": "5.0", "on_demand": self.on_demand, "state_topic": self.state_topic() });
            settings["mqtt"]["ceiling"] = json!(self.full_ceiling());
            settings["remote_prefix"] = json!(Some(&self.prefix).filter(|it| !it.is_empty()));
        }
        settings
    }
}

/// Certificates in base64 as PEM text.
pub(crate) fn pem(authorities: &[String]) -> String {
    let one = |text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    authorities.iter().map(one).collect()
}

fn filter(field: &'static str, prefix: &str, text: &str) -> Result<TopicFilter, BadTerms> {
    let at_hub = format!("{prefix}{text}");
    let bad = |why: &str| BadTerms::Filter { field, filter: at_hub.clone(), why: why.to_owned() };
    if at_hub.contains("${") || at_hub.starts_with("eq ") {
        return Err(bad("the placeholders and `eq` of access rules are not supported here"));
    }
    if at_hub.starts_with('$') {
        return Err(bad("topics that begin with $ belong to the hub"));
    }
    TopicFilter::new(text).map_err(|error| bad(&error.to_string()))
}
