//! Corrects harmless mistakes in a remote's MQTT 5.0 packets, which the codec would refuse.

use ntex_bytes::BytesMut;

const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const DUP: u8 = 0x08;
const QOS: u8 = 0x06;

/// Maximum QoS 2. The specification expresses it by omitting the property (MQTT 5.0 §3.2.2.3.4).
const MAXIMUM_QOS_2: [u8; 2] = [0x24, 2];
/// Maximum Packet Size 0. The specification expresses no limit by omitting the property (§3.2.2.3.6).
const MAXIMUM_PACKET_SIZE_0: [u8; 5] = [0x27, 0, 0, 0, 0];

/// Parses a Variable Byte Integer into its value and encoded length. `None` if it is incomplete.
pub(super) fn varint(bytes: &[u8]) -> Option<(usize, usize)> {
    let used = 1 + bytes.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let value =
        bytes.iter().take(used).rev().fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f));
    Some((value, used))
}

/// Copies a packet with its Remaining Length in the shortest form. A PUBLISH loses its DUP flag,
/// which is invalid at QoS 0, and a refusing CONNACK loses Session Present. Both get a [`corrected_list`]
/// of properties. `None` if the packet is incomplete or malformed.
pub(super) fn corrected(packet: &[u8]) -> Option<BytesMut> {
    let (&first, rest) = packet.split_first()?;
    let (body, _) = counted(rest)?;
    let mut out = BytesMut::with_capacity(packet.len());
    out.extend_from_slice(&[if first >> 4 == PUBLISH { first & !DUP } else { first }]);
    match first >> 4 {
        CONNACK => {
            let (&[flags, code], rest) = body.split_first_chunk()?;
            let head = [if code == 0 { flags } else { 0 }, code];
            put_counted(&[&head, &corrected_list(counted(rest)?.0)?], &mut out);
        }
        PUBLISH => {
            let id_bytes = if first & QOS == 0 { 0 } else { 2 };
            let (head, rest) = body.split_at_checked(after_text(body, 0)? + id_bytes)?;
            let (properties, payload) = counted(rest)?;
            put_counted(&[head, &corrected_list(properties)?, payload], &mut out);
        }
        _ => put_counted(&[body], &mut out),
    }
    Some(out)
}

/// The properties that the codec accepts, behind their length in the shortest form.
fn corrected_list(mut properties: &[u8]) -> Option<BytesMut> {
    let mut kept = Vec::with_capacity(properties.len());
    while !properties.is_empty() {
        let (bytes, is_kept) = first_property(properties)?;
        let property = properties.split_off(..bytes)?;
        if is_kept {
            kept.extend_from_slice(property);
        }
    }
    let mut out = BytesMut::with_capacity(4 + kept.len());
    put_counted(&[&kept], &mut out);
    Some(out)
}

/// The size of the first property of a CONNACK or PUBLISH with its identifier, and whether to keep it.
fn first_property(properties: &[u8]) -> Option<(usize, bool)> {
    // A string must not contain U+0000 [MQTT-1.5.4-2].
    let text = |at: usize| {
        let end = after_text(properties, at)?;
        Some((end, !properties.get(at + 2..end)?.contains(&0)))
    };
    Some(match properties.first()? {
        0x01 | 0x24 | 0x25 | 0x28..=0x2a => (2, !properties.starts_with(&MAXIMUM_QOS_2)),
        0x13 | 0x21..=0x23 => (3, true),
        0x02 | 0x11 | 0x27 => (5, !properties.starts_with(&MAXIMUM_PACKET_SIZE_0)),
        // Links have no use for a Subscription Identifier, which may be padded too.
        0x0b => (1 + varint(properties.get(1..)?)?.1, false),
        0x09 | 0x16 => (after_text(properties, 1)?, true),
        0x26 => {
            let (name_end, is_name_valid) = text(1)?;
            let (end, is_value_valid) = text(name_end)?;
            (end, is_name_valid && is_value_valid)
        }
        _ => text(1)?,
    })
}

/// The end of the string or binary data that begins at `at`.
fn after_text(bytes: &[u8], at: usize) -> Option<usize> {
    let length = u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?);
    Some(at + 2 + usize::from(length))
}

/// The bytes that a leading Variable Byte Integer counts, and those after them.
fn counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, used) = varint(bytes)?;
    bytes.get(used..)?.split_at_checked(length)
}

fn put_counted(parts: &[&[u8]], out: &mut BytesMut) {
    let mut rest: usize = parts.iter().map(|part| part.len()).sum();
    while rest > 0x7f {
        out.extend_from_slice(&[rest as u8 | 0x80]);
        rest >>= 7;
    }
    out.extend_from_slice(&[rest as u8]);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connack_loses_only_maximum_qos_2() {
        let sent = b"\x20\x0f\x01\x00\x0c\x21\x24\x02\x24\x02\x26\x00\x01k\x00\x01v";
        let read = b"\x20\x0d\x01\x00\x0a\x21\x24\x02\x26\x00\x01k\x00\x01v";
        assert_eq!(corrected(sent).unwrap()[..], read[..]);
        let qos_1 = b"\x20\x05\x00\x00\x02\x24\x01";
        assert_eq!(corrected(qos_1).unwrap()[..], qos_1[..]);
    }

    #[test]
    fn publish_loses_its_dup_flag_and_the_padding_of_its_length() {
        let sent = b"\x38\x85\x80\x00\x00\x01a\x00x";
        assert_eq!(corrected(sent).unwrap()[..], b"\x30\x05\x00\x01a\x00x"[..]);
    }
}
