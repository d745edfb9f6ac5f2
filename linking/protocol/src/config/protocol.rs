//! The `protocol` setting: the protocol that a link uses to talk to its remote.

use super::fields::Fields;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Link,
    Mqtt,
    Http,
    Kafka,
}

impl Protocol {
    pub(super) fn read(fields: &mut Fields<'_, '_>) -> Self {
        let words = [
            ("link", Self::Link),
            ("mqtt", Self::Mqtt),
            ("http", Self::Http),
            ("kafka", Self::Kafka),
        ];
        fields.word("protocol", &words).unwrap_or(Self::Link)
    }

    pub(super) fn is_sink(self) -> bool {
        matches!(self, Self::Http | Self::Kafka)
    }
}
