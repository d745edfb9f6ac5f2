//! Text with `${placeholders}` for the fields of a message, as HTTP and Kafka links use it.

const NAMES: [(&str, Field); 12] = [
    ("clientid", Field::ClientId),
    ("username", Field::Username),
    ("topic", Field::Topic),
    ("qos", Field::Qos),
    ("peerhost", Field::PeerHost),
    ("timestamp", Field::Timestamp),
    ("publish_received_at", Field::Timestamp),
    ("id", Field::Id),
    ("event", Field::Event),
    ("node", Field::Node),
    ("payload", Field::Payload),
    (".", Field::All),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    ClientId,
    Username,
    Topic,
    /// One level of the topic, counted from 0.
    Level(usize),
    Qos,
    PeerHost,
    Timestamp,
    Id,
    Event,
    Node,
    Payload,
    /// `${.}`: a JSON object with all fields of the message.
    All,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Text(String),
    /// A placeholder. `is_quoted`: in a JSON template, it is inside a string literal.
    Field {
        field: Field,
        is_quoted: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    text: String,
    parts: Vec<Part>,
}

impl Field {
    /// Looks up a placeholder by name. A leading dot, as in EMQX's `${.clientid}`, is accepted.
    fn named(name: &str) -> Option<Self> {
        let name = name.strip_prefix('.').filter(|rest| !rest.is_empty()).unwrap_or(name);
        match name.strip_prefix("topic.") {
            Some(level) => level.parse::<usize>().ok()?.checked_sub(1).map(Self::Level),
            None => NAMES.iter().find(|(known, _)| *known == name).map(|(_, field)| *field),
        }
    }
}

impl Template {
    /// Parses a template for a URL, header, topic or key, where the payload is not allowed.
    ///
    /// # Errors
    /// A message that tells the user how to correct the template.
    pub fn line(text: &str) -> Result<Self, String> {
        let template = Self::parse(text)?;
        if template.fields().any(|field| matches!(field, Field::Payload | Field::All)) {
            return Err(
                "${payload} and ${.} can be used only in http.body and kafka.value.".to_owned()
            );
        }
        Ok(template)
    }

    /// Parses a body template: JSON with placeholders, or a single placeholder.
    ///
    /// # Errors
    /// A message that tells the user how to correct the template.
    pub fn body(text: &str) -> Result<Self, String> {
        let template = Self::parse(text.trim())?;
        let sample = template.filled(|is_quoted| if is_quoted { "x" } else { "null" });
        match serde_json::from_str::<serde::de::IgnoredAny>(&sample) {
            Ok(_) => Ok(template),
            Err(_) => Err(r#"Use ${.}, ${payload}, or JSON with placeholders, such as {"device": ${clientid}, "data": ${payload}}."#.to_owned()),
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let (mut parts, mut rest, mut is_quoted) = (Vec::new(), text, false);
        while let Some((before, after)) = rest.split_once("${") {
            let (name, tail) = after.split_once('}').ok_or("End each placeholder with }.")?;
            let field = Field::named(name).ok_or_else(|| {
                let names = NAMES.map(|(name, _)| format!("${{{name}}}")).join(", ");
                let name = crate::reason::bounded(name);
                format!("There is no placeholder ${{{name}}}. Use {names}, or ${{topic.N}} for one topic level.")
            })?;
            is_quoted ^=
                before.replace(r"\\", "").replace(r#"\""#, "").matches('"').count() % 2 == 1;
            parts.extend([Part::Text(before.to_owned()), Part::Field { field, is_quoted }]);
            rest = tail;
        }
        parts.push(Part::Text(rest.to_owned()));
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Self { text: text.to_owned(), parts })
    }

    /// The template's text as configured.
    pub fn as_text(&self) -> &str {
        &self.text
    }

    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Whether the template has no placeholders, and so is the same for all messages.
    pub fn is_fixed(&self) -> bool {
        self.fields().next().is_none()
    }

    /// Whether the template is exactly `${payload}`.
    pub fn is_raw(&self) -> bool {
        matches!(self.parts[..], [Part::Field { field: Field::Payload, .. }])
    }

    /// Renders the template with a dummy value for each placeholder. `stand_in` receives whether
    /// the placeholder is inside a JSON string.
    pub fn filled(&self, stand_in: impl Fn(bool) -> &'static str) -> String {
        let texts = self.parts.iter().map(|part| match part {
            Part::Text(text) => text,
            Part::Field { is_quoted, .. } => stand_in(*is_quoted),
        });
        texts.collect()
    }

    fn fields(&self) -> impl Iterator<Item = Field> {
        self.parts.iter().filter_map(|part| match part {
            Part::Field { field, .. } => Some(*field),
            Part::Text(_) => None,
        })
    }
}
