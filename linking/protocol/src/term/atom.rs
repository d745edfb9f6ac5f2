//! Atoms: a closed list on the way out, plain text on the way in (W-53).

use std::borrow::Cow;

/// An atom we may send. The remote decodes in safe mode: one unknown atom fails the whole
/// payload, so no other text can become an atom here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::IntoStaticStr)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[strum(serialize_all = "snake_case")]
pub enum Atom {
    Message,
    Dup,
    Retain,
    True,
    False,
    Undefined,
    Ok,
    Error,
    Mqtt,
    Properties,
    ClientAttrs,
    Peername,
    Peerhost,
    ProtoVer,
    Protocol,
    Username,
    #[strum(serialize = "$op")]
    Op,
    #[strum(serialize = "Payload-Format-Indicator")]
    PayloadFormatIndicator,
    #[strum(serialize = "Message-Expiry-Interval")]
    MessageExpiryInterval,
    #[strum(serialize = "Content-Type")]
    ContentType,
    #[strum(serialize = "Response-Topic")]
    ResponseTopic,
    #[strum(serialize = "Correlation-Data")]
    CorrelationData,
    #[strum(serialize = "User-Property")]
    UserProperty,
}

impl Atom {
    /// The text on the wire.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl From<bool> for Atom {
    fn from(value: bool) -> Self {
        if value { Atom::True } else { Atom::False }
    }
}

/// An atom as received: any text, compared with the list but never stored in a table.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AtomText<'a>(pub(super) Cow<'a, str>);

impl AtomText<'_> {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is(&self, atom: Atom) -> bool {
        self.0 == atom.as_str()
    }
}
