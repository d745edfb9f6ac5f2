//! Handles a client's PUBACK, PUBREC and PUBCOMP ahead of a packet that waits for an authorization
//! service, so that its deliveries continue. Other pauses are backpressure, and hold them back too.

use ntex_io::{Io, Sealed};

use super::mail::SlotKey;
use super::output::gate::packets;
use super::{Step, WorkerCell};
use crate::codec::{self, Frame, Version, kind};

/// How many other packets, and how many bytes of them, may wait. Beyond that, acknowledgements wait too:
/// a client that replies to each delivery would otherwise publish faster than the service answers.
const WAITING_MAX: (usize, usize) = (64, 64 << 10);

/// Handles the acknowledgements in the read buffer. Returns `None` if the worker has closed the
/// connection.
pub(super) fn handle(cell: &WorkerCell, io: &Io<Sealed>, key: SlotKey, number: u64) -> Option<()> {
    let mut worker = cell.borrow_mut();
    let conn = worker.homes.conn(key, number)?;
    // A compressed link's buffer may start mid-packet. A client that has left or does not read must
    // not cause more output (L9).
    if conn.inflow.is_some() || !io.is_active() || io.is_wr_backpressure() {
        return Some(());
    }
    let (version, limit) = (conn.version(), conn.listener.config.packet_bytes_max);
    io.with_read_dst(|unread| {
        let Some(bytes) = move_to_front(unread, version, limit) else { return Some(()) };
        let (handled, step) = worker.on_bytes(key, number, &unread[..bytes]);
        unread.advance_to(handled);
        (step != Step::End).then_some(())
    })
}

/// Moves the acknowledgements in `unread` to its start, and returns their total length. They keep
/// their order, and so do the other packets. Changes nothing and returns `None` if there are none, if
/// too much waits, or if a packet is malformed or a last one, because messages would then be sent in vain.
fn move_to_front(unread: &mut [u8], version: Version, limit: u32) -> Option<usize> {
    packets(unread).find(|(frame, _)| is_ack(*frame))?;
    let (mut acks, mut others, mut rest) = (Vec::new(), Vec::new(), &*unread);
    let mut waiting = 0;
    while let Some(frame) = codec::cut(version, rest, limit).ok()?
        && let Some(packet) = rest.split_off(..frame.total)
    {
        if ends_connection(version, frame, &packet[frame.header..]) {
            return None;
        }
        if is_ack(frame) { &mut acks } else { &mut others }.extend_from_slice(packet);
        waiting += usize::from(!is_ack(frame) && frame.kind() != kind::PINGREQ);
        if waiting > WAITING_MAX.0 || others.len() > WAITING_MAX.1 {
            return None;
        }
    }
    let (front, back) = unread.split_at_mut(acks.len());
    front.copy_from_slice(&acks);
    back[..others.len()].copy_from_slice(&others);
    Some(acks.len())
}

/// Whether the packet acknowledges a message to the client. A PUBREL belongs to the client's own publish.
fn is_ack(frame: Frame) -> bool {
    matches!(frame.kind(), kind::PUBACK | kind::PUBREC | kind::PUBCOMP)
}

fn ends_connection(version: Version, frame: Frame, body: &[u8]) -> bool {
    match frame.kind() {
        kind::CONNECT | kind::DISCONNECT | kind::AUTH => true,
        kind::PUBLISH => codec::parse_publish(version, frame.first, body).is_err(),
        _ => codec::check(version, frame.first, body).is_err(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISH: &[u8] = &[0x30, 4, 0, 1, b'a', 0];
    const SUBSCRIBE: &[u8] = &[0x82, 7, 0, 1, 0, 0, 1, b'a', 1];
    const PUBACK: &[u8] = &[0x40, 2, 0, 1];
    const PUBREC: &[u8] = &[0x50, 3, 0, 2, 0x80];
    const PUBREL: &[u8] = &[0x62, 2, 0, 3];
    const PUBCOMP: &[u8] = &[0x70, 2, 0, 4];
    const PINGREQ: &[u8] = &[0xc0, 0];

    fn moved(packets: &[&[u8]]) -> (Option<usize>, Vec<u8>) {
        let mut unread = packets.concat();
        (move_to_front(&mut unread, Version::V5, 100), unread)
    }

    #[test]
    fn acknowledgements_and_other_packets_each_keep_their_order() {
        let incomplete = &PUBACK[..3];
        let acks = [PUBCOMP, PUBACK, PUBREC].concat();
        assert_eq!(
            moved(&[PUBLISH, PUBCOMP, PUBREL, PUBACK, SUBSCRIBE, PINGREQ, PUBREC, incomplete]),
            (Some(acks.len()), [&acks, PUBLISH, PUBREL, SUBSCRIBE, PINGREQ, incomplete].concat())
        );
    }

    #[test]
    fn nothing_moves_once_many_publishes_wait() {
        let with = |count| moved(&[PUBLISH, PUBACK, &PUBLISH.repeat(count)]).0;
        assert_eq!([WAITING_MAX.0 - 1, WAITING_MAX.0].map(with), [Some(PUBACK.len()), None]);
    }

    #[test]
    fn nothing_moves_if_a_packet_will_end_the_connection() {
        let (disconnect, auth, too_large) = (&[0xe0, 0], &[0xf0, 0], &[0x30, 127]);
        let (qos_3, id_0) = (&[0x36, 6, 0, 1, b'a', 0, 1, 0], &[0x40, 2, 0, 0]);
        let endings: [&[u8]; 5] = [disconnect, auth, too_large, qos_3, id_0];
        for ending in endings {
            let input = [PUBLISH, PUBACK, ending, PUBCOMP];
            assert_eq!(moved(&input), (None, input.concat()), "{ending:?}");
        }
    }
}
