//! Bans: which clients may not connect, and until when.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use ipnet::IpNet;
use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

/// Maximum number of regex and network bans in a cluster. Each CONNECT is compared with all of
/// them.
pub const PATTERN_BANS_MAX: usize = 1_000;
/// Maximum length in bytes of a ban's `by` and `reason` fields and of its regular expression. A
/// regular expression is also matched against only this many bytes of a client ID or user name.
const TEXT_BYTES_MAX: usize = 1_024;
const COMPILED_BYTES_MAX: usize = 256 << 10;

/// The client property that a ban matches; called `as` in EMQX's API.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::Display,
    strum::VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum BanKind {
    /// The client ID.
    Clientid,
    /// The user name.
    Username,
    /// The IP address.
    Peerhost,
    /// A regular expression that matches anywhere in the client ID.
    ClientidRe,
    /// A regular expression that matches anywhere in the user name.
    UsernameRe,
    /// A network, in CIDR notation.
    PeerhostNet,
}

impl BanKind {
    /// The kinds that count against [`PATTERN_BANS_MAX`].
    pub const PATTERNS: [Self; 3] = [Self::ClientidRe, Self::UsernameRe, Self::PeerhostNet];

    /// # Errors
    /// `word` is not the name of a ban kind.
    pub fn parse(word: &str) -> Result<Self, BadBan> {
        word.parse().map_err(|_| BadBan::Kind)
    }

    /// Returns the canonical form of `who`, under which the ban is stored.
    ///
    /// # Errors
    /// `who` is not a valid value for this kind of ban.
    pub fn canonical(self, who: &str) -> Result<String, BadBan> {
        let bytes_max =
            if Self::PATTERNS.contains(&self) { TEXT_BYTES_MAX } else { u16::MAX.into() };
        if who.is_empty() || who.len() > bytes_max {
            return Err(BadBan::Length { field: "who", least: 1, most: bytes_max });
        }
        Ok(match self {
            Self::Clientid | Self::Username => who.to_owned(),
            Self::Peerhost => who
                .trim()
                .parse::<IpAddr>()
                .map_err(|_| BadBan::Address)?
                .to_canonical()
                .to_string(),
            Self::PeerhostNet => network(who)?.to_string(),
            Self::ClientidRe | Self::UsernameRe => pattern(who).map(|_| who.to_owned())?,
        })
    }
}

fn network(text: &str) -> Result<IpNet, BadBan> {
    text.trim().parse::<IpNet>().map(|net| net.trunc()).map_err(|_| BadBan::Network)
}

fn pattern(text: &str) -> Result<Regex, BadBan> {
    let built = RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build();
    built.map_err(|error| {
        BadBan::Pattern(match error {
            regex::Error::CompiledTooBig(_) => {
                r"too large; \w covers all of Unicode, so write [A-Za-z0-9_] instead, or repeat less"
                    .to_owned()
            }
            _ => error.to_string().lines().last().unwrap_or_default().to_owned(),
        })
    })
}

/// Why a ban is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum BadBan {
    #[error("as: use clientid, username, peerhost, clientid_re, username_re or peerhost_net")]
    Kind,
    #[error("{field}: use {least} to {most} bytes")]
    Length { field: &'static str, least: usize, most: usize },
    #[error(
        "who: use an IP address without a port, such as 10.0.0.7; to ban a network, use peerhost_net"
    )]
    Address,
    #[error("who: use a network such as 10.0.0.0/8")]
    Network,
    #[error("who: the regular expression is invalid ({0})")]
    Pattern(String),
}

/// One ban, in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// The client property to match.
    pub kind: BanKind,
    /// The banned value: a name, address, regular expression or network.
    pub who: String,
    /// The author of the ban.
    pub by: String,
    /// The reason for the ban, as free text.
    pub reason: String,
    /// Creation time, in Unix seconds.
    pub at_s: u64,
    /// Expiry time, in Unix seconds; `None` for a permanent ban.
    pub until_s: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "v")]
enum Record {
    #[serde(rename = "1")]
    V1(Ban),
}

impl Ban {
    /// Prefix of the record names of all stored bans.
    pub const RECORD_PREFIX: &str = "ban/";

    /// Validates the ban and converts `who` to its canonical form.
    ///
    /// # Errors
    /// A field is invalid; the error names it.
    pub fn checked(self) -> Result<Self, BadBan> {
        let lengths = [("by", self.by.len()), ("reason", self.reason.len())];
        match lengths.into_iter().find(|(_, length)| *length > TEXT_BYTES_MAX) {
            Some((field, _)) => Err(BadBan::Length { field, least: 0, most: TEXT_BYTES_MAX }),
            None => Ok(Self { who: self.kind.canonical(&self.who)?, ..self }),
        }
    }

    /// Returns the record name under which a ban of `kind` and `who` is stored.
    #[must_use]
    pub fn name_of(kind: BanKind, who: &str) -> String {
        format!("{}{kind}/{who}", Self::RECORD_PREFIX)
    }

    /// Returns the key (record name) under which this ban is stored in the replicated state.
    #[must_use]
    pub fn name(&self) -> String {
        Self::name_of(self.kind, &self.who)
    }

    /// Whether the ban is still in force at `now_s`.
    #[must_use]
    pub fn holds(&self, now_s: u64) -> bool {
        self.until_s.is_none_or(|until| now_s < until)
    }

    /// Serializes the ban as JSON for the replicated state.
    #[must_use]
    pub fn to_record(&self) -> String {
        serde_json::to_string(&Record::V1(self.clone())).unwrap_or_default()
    }

    /// Parses a stored ban. Returns `None` if the record is invalid or has an unknown version.
    #[must_use]
    pub fn from_record(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().map(|Record::V1(ban)| ban)
    }
}

#[derive(Debug)]
enum Matcher {
    ClientId(Regex),
    Username(Regex),
    Network(IpNet),
}

/// An index of bans for fast lookup. Both hash maps are keyed by the name under which the ban is
/// stored in the replicated state, and hold its expiry time in Unix seconds.
#[derive(Debug, Default)]
pub struct BanList {
    ends: HashMap<String, u64>,
    patterns: HashMap<String, (Matcher, u64)>,
    /// The number of bans for each expiry time.
    counts_by_end: BTreeMap<u64, usize>,
}

impl BanList {
    /// Adds or replaces a ban.
    pub fn put(&mut self, ban: &Ban) {
        let until_s = ban.until_s.unwrap_or(u64::MAX);
        let matcher = match ban.kind {
            BanKind::ClientidRe => pattern(&ban.who).ok().map(Matcher::ClientId),
            BanKind::UsernameRe => pattern(&ban.who).ok().map(Matcher::Username),
            BanKind::PeerhostNet => network(&ban.who).ok().map(Matcher::Network),
            BanKind::Clientid | BanKind::Username | BanKind::Peerhost => None,
        };
        let name = ban.name();
        self.remove(&name);
        self.patterns.extend(matcher.map(|matcher| (name.clone(), (matcher, until_s))));
        self.ends.insert(name, until_s);
        *self.counts_by_end.entry(until_s).or_default() += 1;
    }

    /// Removes the ban with this record name.
    pub fn remove(&mut self, name: &str) {
        let Some(until_s) = self.ends.remove(name) else { return };
        self.patterns.remove(name);
        if let Entry::Occupied(mut count) = self.counts_by_end.entry(until_s) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// The number of bans in force. Cost: one step per expiry time that has passed.
    #[must_use]
    pub fn active(&self, now_s: u64) -> usize {
        self.len() - self.counts_by_end.range(..=now_s).map(|(_, count)| count).sum::<usize>()
    }

    /// The number of bans, including expired ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether the list has no bans.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the record names of all expired bans.
    pub fn ended(&self, now_s: u64) -> impl Iterator<Item = &str> {
        self.ends
            .iter()
            .filter(move |(_, until_s)| **until_s <= now_s)
            .map(|(name, _)| name.as_str())
    }

    /// Returns the record name of an unexpired ban that matches this client.
    #[must_use]
    pub fn find(
        &self,
        client_id: &str,
        username: Option<&str>,
        address: Option<IpAddr>,
        now_s: u64,
    ) -> Option<&str> {
        self.find_where((client_id, username, address), now_s, |_| true)
    }

    /// Like [`Self::find`], among the bans for whose names `applies` holds.
    #[must_use]
    pub fn find_where(
        &self,
        (client_id, username, address): (&str, Option<&str>, Option<IpAddr>),
        now_s: u64,
        applies: impl Fn(&str) -> bool,
    ) -> Option<&str> {
        if self.is_empty() {
            return None;
        }
        let address = address.map(|address| address.to_canonical());
        let names = [
            Some(Ban::name_of(BanKind::Clientid, client_id)),
            username.map(|name| Ban::name_of(BanKind::Username, name)),
            address.map(|address| Ban::name_of(BanKind::Peerhost, &address.to_string())),
        ];
        let exact = names.iter().flatten().filter_map(|name| self.ends.get_key_value(name));
        let is_found = |regex: &Regex, text: &str| {
            regex.is_match(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
        };
        let matching = self.patterns.iter().filter(|(_, (matcher, _))| match matcher {
            Matcher::ClientId(regex) => is_found(regex, client_id),
            Matcher::Username(regex) => username.is_some_and(|name| is_found(regex, name)),
            Matcher::Network(net) => address.is_some_and(|address| net.contains(&address)),
        });
        let mut all = exact.chain(matching.map(|(name, (_, until_s))| (name, until_s)));
        all.find(|(name, until_s)| now_s < **until_s && applies(name))
            .map(|(name, _)| name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ban(kind: &str, who: &str) -> Result<Ban, BadBan> {
        let (by, reason) = Default::default();
        Ban {
            kind: BanKind::parse(kind)?,
            who: who.into(),
            by,
            reason,
            at_s: 1,
            until_s: Some(100),
        }
        .checked()
    }

    #[test]
    fn each_ban_kind_matches_only_its_clients_until_expiry() {
        let bans = [
            ("clientid", "truck/7"),
            ("username", "ann"),
            ("peerhost", "10.1.2.3"),
            ("clientid_re", r"^truck/\d+$"),
            ("username_re", "nn"),
            ("peerhost_net", "10.1.9.9/16"),
        ];
        // A listener on [::] sees IPv4 clients as IPv4-mapped addresses.
        let address = "::ffff:10.1.2.3".parse().ok();
        for (kind, who) in bans {
            let (mut list, ban) = (BanList::default(), ban(kind, who).unwrap());
            list.put(&Ban::from_record(&ban.to_record()).unwrap());
            assert_eq!(list.find("truck/7", Some("ann"), address, 99), Some(&*ban.name()));
            assert_eq!(list.find("truck/7", Some("ann"), address, 100), None, "{kind}");
            assert_eq!(list.find("ann", None, "10.2.2.3".parse().ok(), 99), None, "{kind}");
            assert_eq!((list.ended(99).count(), list.ended(100).count()), (0, 1));
            list.remove(&ban.name());
            assert_eq!(list.find("truck/7", Some("ann"), address, 99), None);
        }
    }

    #[test]
    fn count_of_active_bans_follows_expiry_renewal_and_removal() {
        let mut list = BanList::default();
        for (who, until_s) in [("a", Some(100)), ("b", Some(100)), ("c", Some(100)), ("d", None)] {
            list.put(&Ban { until_s, ..ban("clientid", who).unwrap() });
        }
        assert_eq!([99, 100].map(|now_s| list.active(now_s)), [4, 1]);
        list.put(&Ban { until_s: Some(200), ..ban("clientid", "a").unwrap() });
        assert_eq!([99, 100, 200].map(|now_s| list.active(now_s)), [4, 2, 1]);
        for who in ["b", "b", "c", "d"] {
            list.remove(&Ban::name_of(BanKind::Clientid, who));
        }
        assert_eq!([99, 100, 200].map(|now_s| list.active(now_s)), [1, 1, 0]);
        assert_eq!(list.counts_by_end, BTreeMap::from([(200, 1)]));
    }

    #[test]
    fn addresses_are_canonicalized_and_invalid_bans_rejected() {
        assert_eq!(ban("peerhost", "2001:DB8:0::1").unwrap().who, "2001:db8::1");
        assert_eq!(ban("peerhost_net", "10.1.9.9/16").unwrap().who, "10.1.0.0/16");
        assert_eq!(ban("peerhost", "10.0.0.1:1883"), Err(BadBan::Address));
        assert_eq!(ban("client_id", "a"), Err(BadBan::Kind));
        assert!(matches!(ban("clientid_re", "(a"), Err(BadBan::Pattern(_))));
        assert!(matches!(ban("clientid_re", "(a{999}){999}"), Err(BadBan::Pattern(_))));
        assert!(ban("clientid_re", r"^\w{20}$").unwrap_err().to_string().contains("[A-Za-z0-9_]"));
        assert!(ban("clientid_re", "^[A-Za-z0-9_]{20}$").is_ok());
        assert!(matches!(ban("username", ""), Err(BadBan::Length { .. })));
    }
}
