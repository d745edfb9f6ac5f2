//! Reads what earlier releases have stored in a message and the current one never writes. The
//! encoding itself is the same in all releases.

use spanmq_topic::Charset;

use crate::{BoxedProperties, Properties};

/// Leaves out the properties that MQTT forbids. Releases 0.1.0 to 0.4.0 have stored them.
#[inline]
pub(super) fn properties(stored: Properties) -> BoxedProperties {
    let mut properties = BoxedProperties::from(stored);
    properties.remove_invalid(Charset::Standard);
    properties
}
