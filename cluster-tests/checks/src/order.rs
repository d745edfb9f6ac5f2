//! Order: a receiver first gets messages in the order in which a publisher's session sent them, across
//! that session's connections.

use std::collections::HashMap;
use std::hash::Hash;

/// A message, as its publisher saw it.
#[derive(Debug, Clone, Copy)]
pub struct Sent {
    pub number: u64,
    /// The publisher's connections on which it was sent first and last.
    pub connections: (u64, u64),
    pub is_acknowledged: bool,
}

impl Sent {
    /// Whether this message must arrive before `other`. One that was resent or never acknowledged may have
    /// been lost on a connection that carried later ones.
    fn precedes(self, other: Self) -> bool {
        let (last, first_of_other) = (self.connections.1, other.connections.0);
        self.number < other.number
            && (last == first_of_other || last < first_of_other && self.is_acknowledged)
    }
}

/// The message that has arrived before an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overtaker {
    pub number: u64,
    pub arrived_us: u64,
}

/// The first arrivals at one receiver. A *stream* is what must stay in order: the messages of one
/// publisher's session, topic and QoS.
#[derive(Debug)]
pub struct Arrivals<Stream>(HashMap<Stream, (Sent, u64)>);

impl<Stream> Default for Arrivals<Stream> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<Stream: Eq + Hash> Arrivals<Stream> {
    /// Notes the first arrival of a message. Reports each step backwards, so a late batch counts once.
    pub fn add(&mut self, stream: Stream, message: Sent, at_us: u64) -> Option<Overtaker> {
        let (before, arrived_us) = self.0.insert(stream, (message, at_us))?;
        message.precedes(before).then_some(Overtaker { number: before.number, arrived_us })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether message 1 is late behind message 2, which was sent on connection 2.
    fn is_late(connections: (u64, u64), is_acknowledged: bool) -> bool {
        let mut arrivals = Arrivals::default();
        let second = Sent { number: 2, connections: (2, 2), is_acknowledged: true };
        assert_eq!(arrivals.add((), second, 5), None);
        arrivals.add((), Sent { number: 1, connections, is_acknowledged }, 6).is_some()
    }

    #[test]
    fn acknowledged_message_keeps_its_place_across_a_reconnect() {
        assert!(is_late((1, 1), true) && is_late((1, 2), true) && is_late((2, 2), false));
    }

    #[test]
    fn message_that_may_have_been_lost_with_its_connection_has_no_place() {
        assert!(!is_late((1, 1), false) && !is_late((2, 3), true));
    }
}
