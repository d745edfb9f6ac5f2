//! Erlang atoms: outgoing ones come from a fixed list, incoming ones are kept as plain text (W-53).

use std::borrow::Cow;

/// An atom that may be sent. The remote decodes in Erlang's safe mode, where one unknown atom fails
/// the whole payload, so arbitrary text must never be encoded as an atom.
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
    /// The atom's name as it is sent to the remote.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl From<bool> for Atom {
    fn from(value: bool) -> Self {
        if value { Atom::True } else { Atom::False }
    }
}

/// A received atom. It may be any text, and is compared with known atoms but never interned.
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
