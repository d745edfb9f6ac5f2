//! A minimal MQTT client codec: packets are written straight into the output buffer and parsed in
//! place. It covers only what the scenarios need, and does not validate the broker's packets.

use spanmq_test_client::Connect;

/// Protocol level of CONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    V311,
    V5,
}

impl Version {
    /// A CONNECT of the test client, which has all fields.
    pub(crate) fn connect(self, client_id: &str) -> Connect {
        match self {
            Self::V311 => Connect::new(client_id).v311(),
            Self::V5 => Connect::new(client_id),
        }
    }
}

fn remaining_length(out: &mut Vec<u8>, mut length: usize) {
    loop {
        let low = (length % 128) as u8;
        length /= 128;
        if length == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

fn string(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as u16).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// The credentials in a CONNECT.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Login<'a> {
    pub(crate) username: &'a str,
    pub(crate) password: &'a str,
}

/// Appends a CONNECT. With `keep` it resumes a persistent session; otherwise it sets clean start.
pub(crate) fn connect(
    out: &mut Vec<u8>,
    version: Version,
    client_id: &str,
    keep: bool,
    login: Option<Login<'_>>,
) {
    let mut body = Vec::with_capacity(32);
    string(&mut body, "MQTT");
    let level = if version == Version::V5 { 5 } else { 4 };
    // The maximum keep-alive (18 hours) avoids pings. Some brokers refuse 0, which would disable
    // it.
    let flags = if keep { 0 } else { 2 } | if login.is_some() { 0xc0 } else { 0 };
    body.extend_from_slice(&[level, flags, 0xff, 0xff]);
    if version == Version::V5 {
        match keep {
            // Session expiry interval 3,600 s, receive maximum 1,000.
            true => body.extend_from_slice(&[8, 0x11, 0, 0, 0x0e, 0x10, 0x21, 0x03, 0xe8]),
            false => body.extend_from_slice(&[3, 0x21, 0x03, 0xe8]),
        }
    }
    string(&mut body, client_id);
    if let Some(login) = login {
        string(&mut body, login.username);
        string(&mut body, login.password);
    }
    out.push(0x10);
    remaining_length(out, body.len());
    out.extend_from_slice(&body);
}

pub(crate) fn subscribe(out: &mut Vec<u8>, version: Version, id: u16, filters: &[String], qos: u8) {
    let mut body = Vec::with_capacity(16 + filters.iter().map(|f| f.len() + 3).sum::<usize>());
    body.extend_from_slice(&id.to_be_bytes());
    if version == Version::V5 {
        body.push(0);
    }
    for filter in filters {
        string(&mut body, filter);
        body.push(qos);
    }
    out.push(0x82);
    remaining_length(out, body.len());
    out.extend_from_slice(&body);
}

/// Appends the CONNECT of a persistent session with a will.
pub(crate) fn connect_with_will_v311(out: &mut Vec<u8>, client_id: &str, payload: &[u8]) {
    let mut body = b"\0\x04MQTT\x04\x04\xff\xff".to_vec();
    string(&mut body, client_id);
    string(&mut body, "will");
    body.extend_from_slice(&(payload.len() as u16).to_be_bytes());
    out.push(0x10);
    remaining_length(out, body.len() + payload.len());
    out.extend_from_slice(&[&body, payload].concat());
}

pub(crate) fn unsubscribe_v311(out: &mut Vec<u8>, id: u16, filter: &str) {
    out.push(0xa2);
    remaining_length(out, 4 + filter.len());
    out.extend_from_slice(&id.to_be_bytes());
    string(out, filter);
}

/// Appends PUBLISH; `id` is used when `qos > 0`.
pub(crate) fn publish(
    out: &mut Vec<u8>,
    version: Version,
    topic: &str,
    flags: (u8, bool),
    id: u16,
    payload: &[u8],
) {
    publish_with(out, version, topic, flags, id, &[], payload);
}

/// [`publish`] with encoded properties, which MQTT 3.1.1 leaves out. They must be shorter than 128
/// bytes, because this codec writes and reads their length as one byte.
pub(crate) fn publish_with(
    out: &mut Vec<u8>,
    version: Version,
    topic: &str,
    flags: (u8, bool),
    id: u16,
    properties: &[u8],
    payload: &[u8],
) {
    debug_assert!(properties.len() < 128);
    let (qos, retain) = flags;
    let extra =
        usize::from(qos > 0) * 2 + usize::from(version == Version::V5) * (1 + properties.len());
    out.push(0x30 | qos << 1 | u8::from(retain));
    remaining_length(out, 2 + topic.len() + extra + payload.len());
    string(out, topic);
    if qos > 0 {
        out.extend_from_slice(&id.to_be_bytes());
    }
    if version == Version::V5 {
        out.push(properties.len() as u8);
        out.extend_from_slice(properties);
    }
    out.extend_from_slice(payload);
}

/// Appends PUBACK (4), PUBREC (5), PUBREL (6) or PUBCOMP (7).
pub(crate) fn ack(out: &mut Vec<u8>, kind: u8, id: u16) {
    let flags = if kind == 6 { 2 } else { 0 };
    let [high, low] = id.to_be_bytes();
    out.extend_from_slice(&[kind << 4 | flags, 2, high, low]);
}

/// A packet from the broker, with only the fields that the scenarios need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Packet<'a> {
    Connack {
        code: u8,
    },
    Suback {
        refused: bool,
    },
    Publish {
        qos: u8,
        id: u16,
        payload: &'a [u8],
    },
    /// PUBACK, PUBREC, PUBREL or PUBCOMP; `kind` is the packet type.
    Ack {
        kind: u8,
        id: u16,
        refused: bool,
    },
    Other(u8),
}

/// Parses the first packet of `input` and returns it with its size. `None` if it is incomplete.
pub(crate) fn packet(input: &[u8], version: Version) -> Option<(Packet<'_>, usize)> {
    let first = *input.first()?;
    let (length, header) = length(input)?;
    let end = header + length;
    let body = input.get(header..end)?;
    let id = |at: usize| body.get(at..at + 2).map_or(0, |b| u16::from_be_bytes([b[0], b[1]]));
    let packet = match first >> 4 {
        2 => Packet::Connack { code: body.get(1).copied().unwrap_or(0xff) },
        3 => {
            let qos = first >> 1 & 3;
            let mut at = 2 + usize::from(id(0));
            let packet_id = if qos > 0 { id(at) } else { 0 };
            at += usize::from(qos > 0) * 2;
            if version == Version::V5 {
                at += 1 + usize::from(body.get(at).copied().unwrap_or(0));
            }
            Packet::Publish { qos, id: packet_id, payload: body.get(at..).unwrap_or_default() }
        }
        kind @ 4..=7 => {
            Packet::Ack { kind, id: id(0), refused: body.get(2).is_some_and(|code| *code >= 0x80) }
        }
        9 => Packet::Suback { refused: body.last().is_none_or(|code| *code >= 0x80) },
        kind => Packet::Other(kind),
    };
    Some((packet, end))
}

fn length(input: &[u8]) -> Option<(usize, usize)> {
    let mut value = 0;
    for (index, byte) in input.iter().skip(1).take(4).enumerate() {
        value |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Some((value, index + 2));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_round_trips_through_the_codec() {
        for version in [Version::V311, Version::V5] {
            for qos in 0..=2 {
                let mut out = Vec::new();
                let payload = [7; 300];
                publish(&mut out, version, "a/b", (qos, false), 9, &payload);
                let id = if qos > 0 { 9 } else { 0 };
                let expected = Packet::Publish { qos, id, payload: &payload };
                assert_eq!(packet(&out, version), Some((expected, out.len())));
                assert_eq!(packet(&out[..out.len() - 1], version), None);
            }
        }
    }
}
