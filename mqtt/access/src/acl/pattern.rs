//! Topic patterns of rules: filters, literal comparisons, placeholders.

use std::borrow::Cow;

use spanmq_topic::{BadFilter, TopicFilter};

use crate::client::ClientInfo;

/// A topic filter of a rule, with placeholders.
#[derive(Debug, Clone)]
pub(super) struct TopicPattern {
    pieces: Vec<Piece>,
    /// True for `{eq, …}`: compare for string equality instead of matching wildcards.
    literal: bool,
}

#[derive(Debug, Clone)]
enum Piece {
    Text(String),
    Value(Placeholder),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Placeholder {
    Username,
    ClientId,
    CertCommonName,
    Attribute(String),
    Zone,
}

impl Placeholder {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "username" => Self::Username,
            "clientid" => Self::ClientId,
            "cert_common_name" => Self::CertCommonName,
            "zone" => Self::Zone,
            _ => Self::Attribute(
                name.strip_prefix("client_attrs.").filter(|rest| !rest.is_empty())?.to_owned(),
            ),
        })
    }

    fn value<'a>(&self, client: &'a ClientInfo) -> Option<&'a str> {
        match self {
            Self::Username => client.username.as_deref(),
            Self::ClientId => Some(&client.client_id),
            Self::CertCommonName => client.cert_common_name.as_deref(),
            Self::Attribute(name) => client.client_attrs.get(name).map(String::as_str),
            Self::Zone => Some(&client.zone),
        }
    }
}

/// Converts the placeholders of EMQX 4 and mosquitto, a topic level of `%u` or `%c`, to `${…}`
/// form.
fn expand_percent_placeholders(text: &str) -> String {
    let levels = text.split('/').map(|level| match level {
        "%u" => "${username}",
        "%c" => "${clientid}",
        other => other,
    });
    levels.collect::<Vec<_>>().join("/")
}

/// Why a string is not a valid topic pattern.
#[derive(Debug)]
pub(super) enum BadPattern {
    Filter(BadFilter),
    Placeholder(String),
}

impl TopicPattern {
    pub(super) fn needs_connection(&self) -> bool {
        self.pieces.iter().any(|piece| {
            matches!(piece, Piece::Value(Placeholder::CertCommonName | Placeholder::Zone))
        })
    }

    /// Matches exactly this text; placeholders are not filled in.
    pub(super) fn verbatim(text: &str) -> Self {
        Self { pieces: vec![Piece::Text(text.to_owned())], literal: true }
    }

    pub(super) fn parse(text: &str, literal: bool) -> Result<Self, BadPattern> {
        let mut pieces = Vec::new();
        let text = if literal { text.to_owned() } else { expand_percent_placeholders(text) };
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once("${") {
            let Some((name, tail)) = after.split_once('}') else { break };
            let value =
                Placeholder::parse(name).ok_or_else(|| BadPattern::Placeholder(name.to_owned()))?;
            if !before.is_empty() {
                pieces.push(Piece::Text(before.to_owned()));
            }
            pieces.push(Piece::Value(value));
            rest = tail;
        }
        if !rest.is_empty() {
            pieces.push(Piece::Text(rest.to_owned()));
        }
        let pattern = Self { pieces, literal };
        // Validate the pattern as a topic filter, with a dummy value for each placeholder.
        let sample: String = pattern
            .pieces
            .iter()
            .map(|piece| match piece {
                Piece::Text(text) => text.as_str(),
                Piece::Value(_) => "x",
            })
            .collect();
        TopicFilter::new(sample).map_err(BadPattern::Filter)?;
        Ok(pattern)
    }

    /// Whether the first topic level is fixed text without placeholders. Only such a pattern may
    /// allow `$SYS/#` or `$LINK/#`, so that a user named `$LINK` gains no access.
    pub(super) fn has_fixed_first_level(&self) -> bool {
        match self.pieces.as_slice() {
            [Piece::Text(_)] => true,
            [Piece::Text(text), ..] => text.contains('/'),
            _ => false,
        }
    }

    /// Whether the pattern matches `topic` after the client's values replace the placeholders.
    pub(super) fn accepts(
        &self,
        client: &ClientInfo,
        topic: &str,
        matched: impl Fn(&str) -> bool,
    ) -> bool {
        match self.fill(client) {
            Some(filter) if self.literal => filter == topic,
            Some(filter) => matched(&filter),
            None => false,
        }
    }

    /// Substitutes the client's values for the placeholders. Returns `None` if a value is missing,
    /// empty, or contains `/`, `+` or `#`, which could widen the rule (A6).
    fn fill(&self, client: &ClientInfo) -> Option<Cow<'_, str>> {
        if let [Piece::Text(text)] = self.pieces.as_slice() {
            return Some(Cow::Borrowed(text));
        }
        let mut filter = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => filter.push_str(text),
                Piece::Value(placeholder) => {
                    let value = placeholder.value(client)?;
                    if value.is_empty() || value.contains(['/', '+', '#']) {
                        return None;
                    }
                    filter.push_str(value);
                }
            }
        }
        Some(Cow::Owned(filter))
    }
}
