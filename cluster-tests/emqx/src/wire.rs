//! The server side of MQTT 5: decodes the packets of a link's client.

use anyhow::{Context, bail};
use spanmq_test_client::{Packet, Property, Version};

/// The packets that a link's client can send.
#[derive(Debug)]
pub(super) enum Request {
    Connect {
        client_id: String,
        clean_start: bool,
    },
    Subscribe {
        id: u16,
        filters: Vec<String>,
    },
    Unsubscribe {
        id: u16,
        filters: Vec<String>,
    },
    Publish {
        qos: u8,
        id: u16,
        topic: String,
        properties: Vec<Property>,
        payload: Vec<u8>,
    },
    PubRel {
        id: u16,
    },
    /// A PUBACK for a message that the simulator sent.
    Acknowledged,
    Ping,
    Disconnect,
}

pub(super) fn request(first: u8, body: &[u8]) -> anyhow::Result<Request> {
    let short = "a short packet";
    let two = |at: usize| -> anyhow::Result<u16> {
        let bytes = body.get(at..at + 2).context(short)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    };
    // Each filter is followed by `options` bytes.
    let filters = |options: usize| {
        let (mut at, mut all) = (3 + usize::from(*body.get(2).context(short)?), Vec::new());
        while at < body.len() {
            let end = at + 2 + usize::from(two(at)?);
            all.push(String::from_utf8(body.get(at + 2..end).context(short)?.to_vec())?);
            at = end + options;
        }
        anyhow::Ok(all)
    };
    Ok(match first >> 4 {
        1 => {
            // Layout: protocol name (6 bytes), level, flags, keep-alive (2 bytes), properties,
            // client ID.
            anyhow::ensure!(body.get(6) == Some(&5), "a link must use MQTT 5");
            let clean_start = body.get(7).context(short)? & 2 != 0;
            let length = usize::from(*body.get(10).context(short)?);
            anyhow::ensure!(length < 0x80, "CONNECT properties exceed 127 bytes");
            let at = 11 + length;
            let id = body.get(at + 2..at + 2 + usize::from(two(at)?)).context(short)?;
            Request::Connect { client_id: String::from_utf8(id.to_vec())?, clean_start }
        }
        8 => Request::Subscribe { id: two(0)?, filters: filters(1)? },
        10 => Request::Unsubscribe { id: two(0)?, filters: filters(0)? },
        3 => match Packet::read(first, body, Version::V5)? {
            Packet::Publish { qos, id, topic, properties, payload, .. } => {
                Request::Publish { qos, id, topic, properties, payload }
            }
            other => bail!("unreachable: {other:?}"),
        },
        4 => Request::Acknowledged,
        6 => Request::PubRel { id: two(0)? },
        12 => Request::Ping,
        14 => Request::Disconnect,
        other => bail!("a link does not send packet type {other}"),
    })
}
