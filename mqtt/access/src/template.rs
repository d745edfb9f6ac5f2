//! Text with `${placeholders}`, as used in HTTP requests and expected JWT claims.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::client::Action;

/// The values of the placeholders. A value that is absent renders as an empty string.
#[derive(Clone, Copy, Default)]
pub struct Values<'a> {
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    pub peer: Option<SocketAddr>,
    pub cert_common_name: Option<&'a str>,
    pub cert_subject: Option<&'a str>,
    pub listener: &'a str,
    pub proto_name: &'a str,
    pub client_attrs: Option<&'a BTreeMap<String, String>>,
    /// The action and topic to authorize.
    pub request: Option<(Action, &'a str)>,
}

/// The stage at which a template is rendered, which determines the available placeholders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Authentication,
    Authorization,
}

const ATTRIBUTE: &str = "client_attrs.";
const COMMON: [&str; 11] = [
    "clientid",
    "username",
    "peerhost",
    "peerport",
    "peername",
    "cert_common_name",
    "cert_subject",
    "listener",
    "zone",
    "proto_name",
    "mountpoint",
];

impl Stage {
    fn names(self) -> Vec<&'static str> {
        let own: &[&str] = match self {
            Self::Authentication => &["password"],
            Self::Authorization => {
                &["action", "access", "topic", "qos", "retain", "client_attrs.NAME"]
            }
        };
        [own, &COMMON].concat()
    }

    /// Whether the placeholder is available at this stage. Client attributes exist only after the
    /// login.
    fn has_placeholder(self, name: &str) -> bool {
        self.names().contains(&name) || (self == Self::Authorization && name.starts_with(ATTRIBUTE))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("${{{name}}} is not available here; use one of {}", stage.names().join(", "))]
pub struct UnknownPlaceholder {
    name: String,
    stage: Stage,
}

impl<'a> Values<'a> {
    fn get(&self, name: &str) -> Option<Cow<'a, [u8]>> {
        let owned = |text: String| Some(Cow::Owned(text.into_bytes()));
        let peer = self.peer.map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
        let text = match (name, self.request.map(|(action, _)| action)) {
            ("password", _) => return self.password.map(Cow::Borrowed),
            ("peerhost", _) => return owned(peer?.ip().to_string()),
            ("peerport", _) => return owned(peer?.port().to_string()),
            ("peername", _) => return owned(peer?.to_string()),
            ("qos", Some(Action::Publish { qos, .. } | Action::Subscribe { qos })) => {
                return owned(qos.to_string());
            }
            ("clientid", _) => self.client_id,
            ("username", _) => self.username?,
            ("cert_common_name", _) => self.cert_common_name?,
            ("cert_subject", _) => self.cert_subject?,
            ("listener", _) => self.listener,
            ("zone", _) => "default",
            ("proto_name", _) => self.proto_name,
            ("topic", _) => self.request?.1,
            ("action", Some(Action::Publish { .. })) => "publish",
            ("action", _) => "subscribe",
            ("access", Some(Action::Publish { .. })) => "2",
            ("access", _) => "1",
            ("retain", Some(Action::Publish { retain: true, .. })) => "true",
            ("retain", _) => "false",
            _ => self.client_attrs?.get(name.strip_prefix(ATTRIBUTE)?)?,
        };
        Some(Cow::Borrowed(text.as_bytes()))
    }
}

enum Piece {
    Text(String),
    Placeholder(String),
}

/// A parsed template. Does not implement `Debug`, because the fixed text may contain an API key.
pub(crate) struct Template(Vec<Piece>);

impl Template {
    /// Parses a template. `${$}` yields a dollar sign, and `${…}` around anything but a name stays
    /// literal.
    pub(crate) fn parse(mut text: &str, stage: Stage) -> Result<Self, UnknownPlaceholder> {
        let mut pieces = Vec::new();
        while let Some((before, rest)) = text.split_once("${")
            && let Some((name, after)) = rest.split_once('}')
        {
            let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c));
            pieces.push(Piece::Text(before.to_owned()));
            pieces.push(match name {
                "$" => Piece::Text(name.to_owned()),
                _ if stage.has_placeholder(name) => Piece::Placeholder(name.to_owned()),
                _ if is_name => return Err(UnknownPlaceholder { name: name.to_owned(), stage }),
                _ => Piece::Text(format!("${{{name}}}")),
            });
            text = after;
        }
        pieces.push(Piece::Text(text.to_owned()));
        Ok(Self(pieces))
    }

    pub(crate) fn has_username(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::Placeholder(name) if name == "username"))
    }

    pub(crate) fn render(&self, values: &Values<'_>) -> Vec<u8> {
        self.render_escaped(values, <[u8]>::to_vec)
    }

    /// Applies `escape` to the values, not to the fixed text.
    pub(crate) fn render_escaped(
        &self,
        values: &Values<'_>,
        escape: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Vec<u8> {
        let mut out = Vec::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => out.extend(text.as_bytes()),
                Piece::Placeholder(name) => {
                    out.extend(escape(&values.get(name).unwrap_or_default()))
                }
            }
        }
        out
    }
}
