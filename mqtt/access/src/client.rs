//! The client and the action of an access check.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The hidden client attribute that marks a username which the client's token does not prove.
pub(crate) const UNVERIFIED_USERNAME: &str = "\0unverified_username";

/// The properties of a connected client that rules can match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientInfo {
    pub client_id: Arc<str>,
    pub username: Option<Arc<str>>,
    pub peer_ip: IpAddr,
    /// The common name of the client's verified certificate.
    pub cert_common_name: Option<Arc<str>>,
    pub client_attrs: BTreeMap<String, String>,
    /// Name of the listener, such as `tcp:default`.
    pub listener: Arc<str>,
    pub zone: Arc<str>,
    /// A superuser bypasses all rules.
    pub is_superuser: bool,
}

/// A borrowed [`ClientInfo`], so that checking a publish copies nothing.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    pub peer_ip: IpAddr,
    pub cert_common_name: Option<&'a str>,
    pub client_attrs: Option<&'a BTreeMap<String, String>>,
    pub listener: &'a str,
    pub zone: &'a str,
    pub is_superuser: bool,
}

impl<'a> Subject<'a> {
    pub(crate) fn attribute(&self, name: &str) -> Option<&'a str> {
        self.client_attrs?.get(name).map(String::as_str)
    }

    pub(crate) fn has_unverified_username(&self) -> bool {
        self.attribute(UNVERIFIED_USERNAME).is_some()
    }

    /// The username, unless the client's token does not prove it.
    pub fn verified_username(&self) -> Option<&'a str> {
        self.username.filter(|_| !self.has_unverified_username())
    }
}

impl ClientInfo {
    /// Borrows these properties for a check.
    pub fn subject(&self) -> Subject<'_> {
        Subject {
            client_id: &self.client_id,
            username: self.username.as_deref(),
            peer_ip: self.peer_ip,
            cert_common_name: self.cert_common_name.as_deref(),
            client_attrs: Some(&self.client_attrs),
            listener: &self.listener,
            zone: &self.zone,
            is_superuser: self.is_superuser,
        }
    }
}

/// What a client wants to do with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    Publish { qos: u8, retain: bool },
    Subscribe { qos: u8 },
}
