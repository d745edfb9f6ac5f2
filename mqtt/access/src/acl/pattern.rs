//! Topic patterns of rules: filters, literal comparisons, placeholders.

use std::borrow::Cow;

use spanmq_topic::{BadFilter, TopicFilter, is_subset};

use crate::client::Subject;

/// The initial capacity for a pattern with its values, which is enough for most.
const FILLED_BYTES: usize = 128;

/// A topic filter of a rule, with placeholders.
#[derive(Debug, Clone)]
pub(super) struct TopicPattern {
    pieces: Box<[Piece]>,
    /// The text before the first wildcard or placeholder.
    prefix: Box<str>,
    /// True for `{eq, …}`: compare for string equality instead of matching wildcards.
    literal: bool,
}

#[derive(Debug, Clone, PartialEq)]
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

    fn value<'a>(&self, client: &Subject<'a>) -> Option<&'a str> {
        match self {
            Self::Username => client.username,
            Self::ClientId => Some(client.client_id),
            Self::CertCommonName => client.cert_common_name,
            Self::Attribute(name) => client.attribute(name),
            Self::Zone => Some(client.zone),
        }
    }
}

/// Converts the placeholders of EMQX 4 and mosquitto, a topic level of `%u` or `%c`, to `${…}`
/// form. `${%}u` and `${%}c` stand for those levels themselves.
fn expand_percent_placeholders(text: &str) -> String {
    let levels = text.split('/').map(|level| match level {
        "%u" => "${username}",
        "%c" => "${clientid}",
        "${%}u" => "%u",
        "${%}c" => "%c",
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
    fn new(pieces: Vec<Piece>, literal: bool) -> Self {
        let text = if let Some(Piece::Text(text)) = pieces.first() { text.as_str() } else { "" };
        let prefix = text.split(['+', '#']).next().unwrap_or_default().into();
        Self { pieces: pieces.into(), prefix, literal }
    }

    pub(super) fn needs_connection(&self) -> bool {
        self.pieces.iter().any(|piece| {
            matches!(piece, Piece::Value(Placeholder::CertCommonName | Placeholder::Zone))
        })
    }

    /// Whether all topics that the pattern matches start with `$`.
    pub(super) fn has_dollar(&self) -> bool {
        self.prefix.starts_with('$')
    }

    /// Whether the pattern is written like a shared subscription. No subscription matches it,
    /// because those are checked by their inner filter (A5).
    pub(super) fn is_shared(&self) -> bool {
        self.prefix.starts_with("$share/") || self.prefix.starts_with("$queue/")
    }

    /// Matches exactly this text; placeholders are not filled in.
    pub(super) fn verbatim(text: &str) -> Self {
        Self::new(vec![Piece::Text(text.to_owned())], true)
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
        let pattern = Self::new(pieces, literal);
        // Validate the pattern as a topic filter, with a dummy value for each placeholder.
        // Without its `$`, the prefix of a shared subscription is an ordinary level.
        let sample = pattern.sample("x");
        TopicFilter::new(&sample[usize::from(pattern.is_shared())..])
            .map_err(BadPattern::Filter)?;
        Ok(pattern)
    }

    /// The pattern's text, with `value` in place of each placeholder.
    pub(super) fn sample(&self, value: &str) -> String {
        let texts = self.pieces.iter().map(|piece| match piece {
            Piece::Text(text) => text.as_str(),
            Piece::Value(_) => value,
        });
        texts.collect()
    }

    pub(super) fn is_literal(&self) -> bool {
        self.literal
    }

    /// Whether this pattern is known to match every topic that `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        // Fill in two values that real filters do not use, so that only a wildcard covers a placeholder.
        match self.literal {
            true => other.literal && self.pieces == other.pieces,
            false => {
                self.pieces == other.pieces
                    || is_subset(&other.sample("\x01"), &self.sample("\x02"))
            }
        }
    }

    /// Whether the first topic level is fixed text without placeholders. Only such a pattern may
    /// allow `$SYS/#` or `$LINK/#`, so that a user named `$LINK` gains no access.
    pub(super) fn has_fixed_first_level(&self) -> bool {
        match &*self.pieces {
            [Piece::Text(_)] => true,
            [Piece::Text(text), ..] => text.contains('/'),
            _ => false,
        }
    }

    /// Whether the pattern matches `topic` after the client's values replace the placeholders.
    pub(super) fn accepts(
        &self,
        client: &Subject<'_>,
        topic: &str,
        matched: impl Fn(&str) -> bool,
    ) -> bool {
        // Most rules are about other topics, and this finds out without filling in the values. It
        // compares backwards, because the prefixes of similar rules differ near their ends.
        if !self.prefix.bytes().zip(topic.bytes()).rev().all(|(a, b)| a == b) {
            return false;
        }
        match self.fill(client) {
            Some(filter) if self.literal => filter == topic,
            Some(filter) => matched(&filter),
            None => false,
        }
    }

    /// The filter for the topic names that the pattern matches. `{eq, …}` with a wildcard matches none.
    pub(super) fn messages(&self, client: &Subject<'_>) -> Option<Cow<'_, str>> {
        self.fill(client).filter(|it| !self.literal || !it.contains(['+', '#']))
    }

    /// The filter that comes closest to `topic`, if the client lacks the value of a placeholder. A level
    /// with such a placeholder is taken from `topic`. `None` if no value is lacking, or none would fit.
    pub(super) fn guess(&self, client: &Subject<'_>, topic: &str) -> Option<String> {
        const LACKING: &str = "\0";
        let texts = self.pieces.iter().map(|piece| match piece {
            Piece::Text(text) => text.as_str(),
            Piece::Value(it) => it.value(client).filter(|it| !it.is_empty()).unwrap_or(LACKING),
        });
        let filter = Some(texts.collect::<String>()).filter(|it| it.contains(LACKING))?;
        let mut wanted = topic.split('/');
        let levels = filter.split('/').map(|level| {
            let wanted = wanted.next().filter(|it| !matches!(*it, "+" | "#"));
            if level.contains(LACKING) { wanted } else { Some(level) }
        });
        Some(levels.collect::<Option<Vec<_>>>()?.join("/"))
    }

    /// Substitutes the client's values for the placeholders. Returns `None` if a value is missing,
    /// empty, or contains `/`, `+` or `#`, which could widen the rule (A6).
    fn fill(&self, client: &Subject<'_>) -> Option<Cow<'_, str>> {
        if let [Piece::Text(text)] = &*self.pieces {
            return Some(Cow::Borrowed(text));
        }
        let mut filter = String::with_capacity(FILLED_BYTES);
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => filter.push_str(text),
                Piece::Value(placeholder) => {
                    let value = placeholder.value(client)?;
                    if value.is_empty() || value.bytes().any(|it| matches!(it, b'/' | b'+' | b'#'))
                    {
                        return None;
                    }
                    filter.push_str(value);
                }
            }
        }
        Some(Cow::Owned(filter))
    }
}
