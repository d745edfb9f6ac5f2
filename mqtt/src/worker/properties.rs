//! Copies the properties of an incoming PUBLISH out of the read buffer.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_session::{BoxedProperties, Properties};

use super::shared::Shared;
use crate::codec::PublishProperties;

/// The properties of the previous PUBLISH in one read. A publisher usually repeats them, and its
/// messages then share one copy, instead of making an allocation for each string.
#[derive(Default)]
pub(super) struct LastProperties<'a>(Option<(PublishProperties<'a>, BoxedProperties)>);

impl<'a> LastProperties<'a> {
    pub(super) fn parsed(&self) -> Option<&PublishProperties<'a>> {
        self.0.as_ref().map(|(parsed, _)| parsed)
    }

    /// The properties for the message of the next PUBLISH.
    #[inline]
    pub(super) fn of(
        &mut self,
        packet: &PublishProperties<'a>,
        shared: &Shared,
        client_id: &Arc<str>,
    ) -> BoxedProperties {
        match &self.0 {
            // Before MQTT 5, every list is empty.
            Some((last, properties))
                if packet.encoded.is_empty() || last.encoded == packet.encoded =>
            {
                properties.clone()
            }
            _ => self.0.insert((*packet, copy(packet, shared, client_id))).1.clone(),
        }
    }
}

fn copy(from: &PublishProperties<'_>, shared: &Shared, client_id: &Arc<str>) -> BoxedProperties {
    let user = from.user_properties().into_iter();
    let mut properties = Properties {
        payload_is_utf8: from.payload_is_utf8,
        message_expiry: from.expiry_secs,
        content_type: from.content_type.map(Into::into),
        response_topic: from.response_topic.map(Into::into),
        correlation_data: from.correlation_data.map(Bytes::copy_from_slice),
        user: user.map(|(key, value)| (key.into(), value.into())).collect(),
    };
    shared.admit_properties(client_id, &mut properties);
    properties.into()
}
