//! The trail: the list of clusters that a message has passed, for loop detection. It is stored in a
//! user property, which any MQTT 5 broker forwards.

use crate::message::MessageRecord;

/// Name of the user property that holds the trail, as `CHECKSUM[@WRITTEN_MS]/CLUSTER/CLUSTER…`.
pub const VIA: &str = "spanmq-via";
/// A message that has passed this many clusters is not forwarded further.
pub const CLUSTERS_MAX: usize = 16;

/// Returns a cluster's entry in the trail, the list of clusters that a message has passed. The
/// entry includes a hash of `id`, which distinguishes clusters with the same name.
pub fn signature(name: &str, id: &[u8]) -> String {
    format!("{name}#{:08x}", crc32fast::hash(id))
}

pub(super) fn name_in(signature: &str) -> &str {
    signature.split_once('#').map_or(signature, |(name, _)| name)
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Trail {
    /// When a retained message was first published, in Unix milliseconds.
    pub written_ms: Option<u64>,
    /// Whether that retained message is a will. Only the answers for a retained sync say so.
    pub is_will: bool,
    /// The clusters that the message has passed, oldest first. Each entry is the cluster's name
    /// with a hash of its ID, or the link's name if the remote added no entry for itself.
    pub clusters: Vec<String>,
}

/// A checksum that ties the list of passed clusters to one message. Applications copy user
/// properties from a request to its reply, and without the checksum such a reply would be mistaken
/// for a loop.
fn checksum(topic: &str, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(topic.as_bytes());
    hasher.update(payload);
    hasher.finalize()
}

impl Trail {
    /// Parses the trail from the user properties, if its checksum matches this topic and payload.
    pub fn find<T: AsRef<str>>(properties: &[(T, T)], topic: &str, payload: &[u8]) -> Option<Self> {
        let (_, value) = properties.iter().find(|(name, _)| name.as_ref() == VIA)?;
        let mut parts = value.as_ref().split('/');
        let mut head = parts.next()?.split('@');
        (u32::from_str_radix(head.next()?, 16) == Ok(checksum(topic, payload))).then(|| Self {
            written_ms: head.next().and_then(|ms| ms.parse().ok()),
            is_will: head.next() == Some("will"),
            clusters: parts
                .filter(|name| name.len() < 512)
                .take(CLUSTERS_MAX)
                .map(str::to_owned)
                .collect(),
        })
    }

    pub fn of(record: &MessageRecord) -> Option<Self> {
        Self::find(&record.properties.user_properties, &record.topic, &record.payload)
    }

    /// Writes this list of passed clusters into the user properties, replacing any previous one. An
    /// empty list is not written.
    pub fn write<T: AsRef<str> + From<String>>(
        &self,
        properties: &mut Vec<(T, T)>,
        topic: &str,
        payload: &[u8],
    ) {
        properties.retain(|(name, _)| name.as_ref() != VIA);
        if *self != Self::default() {
            let mut value = format!("{:08x}", checksum(topic, payload));
            value.extend(self.written_ms.map(|ms| format!("@{ms}")));
            value.extend(self.written_ms.filter(|_| self.is_will).map(|_| "@will"));
            value.extend(self.clusters.iter().flat_map(|cluster| ["/", cluster]));
            properties.push((VIA.to_owned().into(), value.into()));
        }
    }

    pub fn put_on(&self, record: &mut MessageRecord) {
        self.write(&mut record.properties.user_properties, &record.topic, &record.payload);
    }

    pub fn has_passed(&self, signature: &str) -> bool {
        self.clusters.iter().any(|cluster| cluster == signature || cluster == name_in(signature))
    }
}
