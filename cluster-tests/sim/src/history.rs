//! What the clients have sent and received, and the guarantees that it must meet.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// A message: the index of its publisher, and its number among that publisher's messages.
pub(crate) type Id = (u8, u32);

#[derive(Debug, Clone, Copy)]
struct Sent {
    qos: u8,
    /// The publisher's connection that carried it; `None` if there were several.
    connection: Option<u32>,
    is_acknowledged: bool,
}

/// A subscriber, or all members of a shared group.
#[derive(Debug)]
struct Receiver {
    name: String,
    qos: u8,
    is_group: bool,
    /// Its messages in the order of their first arrival.
    order: Vec<Id>,
    counts: BTreeMap<Id, u32>,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    sent: BTreeMap<Id, Sent>,
    receivers: Vec<Receiver>,
    problems: Vec<String>,
    /// A hash of all events and their times. Two runs of one seed have the same.
    trace: DefaultHasher,
}

impl History {
    /// Adds a receiver that must get all messages, and returns its index.
    pub(crate) fn add_receiver(&mut self, name: &str, qos: u8, is_group: bool) -> usize {
        let (name, order, counts) = (name.to_owned(), Vec::new(), BTreeMap::new());
        self.receivers.push(Receiver { name, qos, is_group, order, counts });
        self.receivers.len() - 1
    }

    pub(crate) fn note(&mut self, event: impl Hash) {
        (turmoil::sim_elapsed(), event).hash(&mut self.trace);
    }

    pub(crate) fn trace(&self) -> u64 {
        self.trace.finish()
    }

    pub(crate) fn sent(&mut self, id: Id, qos: u8, connection: u32) {
        let first = Sent { qos, connection: Some(connection), is_acknowledged: false };
        self.sent.entry(id).and_modify(|sent| sent.connection = None).or_insert(first);
    }

    pub(crate) fn acknowledged(&mut self, id: Id) {
        self.note(id);
        self.sent.entry(id).and_modify(|sent| sent.is_acknowledged = true);
    }

    pub(crate) fn received(&mut self, receiver: usize, id: Id) {
        self.note((receiver, id));
        let Receiver { order, counts, .. } = &mut self.receivers[receiver];
        let count = counts.entry(id).or_default();
        order.extend((*count == 0).then_some(id));
        *count += 1;
    }

    /// Records a broken guarantee that a client has noticed.
    pub(crate) fn fail(&mut self, problem: String) {
        tracing::error!("{problem}");
        self.problems.push(problem);
    }

    pub(crate) fn all_acknowledged(&self) -> impl Iterator<Item = Id> {
        self.sent.iter().filter(|(_, sent)| sent.is_acknowledged).map(|(id, _)| *id)
    }

    /// Describes the first receiver that lacks acknowledged messages.
    pub(crate) fn missing(&self) -> Option<String> {
        self.receivers.iter().find_map(|Receiver { name, counts, .. }| {
            let missing =
                Vec::from_iter(self.all_acknowledged().filter(|id| !counts.contains_key(id)));
            let first = missing.first()?;
            Some(format!(
                "{name} has lost {} acknowledged messages, first {first:?}",
                missing.len()
            ))
        })
    }

    /// The first broken guarantee. Homes without copies may reorder and repeat messages.
    pub(crate) fn problem(&self, has_copies: bool) -> Option<String> {
        let strict = self.receivers.iter().filter(|it| has_copies && !it.is_group);
        let mut others = strict.filter_map(|it| self.duplicate(it).or_else(|| self.reordered(it)));
        self.problems.first().cloned().or_else(|| self.missing()).or_else(|| others.next())
    }

    fn duplicate(&self, Receiver { name, qos, counts, .. }: &Receiver) -> Option<String> {
        counts.iter().filter(|(_, count)| **count > 1).find_map(|(id, count)| {
            let qos = Some(self.sent.get(id)?.qos.min(*qos)).filter(|qos| *qos != 1)?;
            Some(format!("{name} has got the QoS {qos} message {id:?} {count} times"))
        })
    }

    fn reordered(&self, Receiver { name, order, .. }: &Receiver) -> Option<String> {
        let mut seen = BTreeMap::<_, BTreeSet<u32>>::new();
        order.iter().find_map(|id @ (publisher, number)| {
            let sent = self.sent.get(id).filter(|sent| sent.is_acknowledged || sent.qos == 0)?;
            let earlier = seen.entry((publisher, sent.connection?)).or_default();
            earlier.insert(*number);
            let newest = earlier.last().filter(|it| *it > number)?;
            Some(format!("{name} has got {id:?} after {:?}", (publisher, newest)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problem if messages 1 to 3 are acknowledged at `qos`, and a subscriber gets `received`.
    fn problem(qos: u8, received: &[u32], has_copies: bool) -> Option<String> {
        let mut history = History::default();
        let receiver = history.add_receiver("s", 2, false);
        for number in 1..=3 {
            history.sent((0, number), qos, 0);
            history.acknowledged((0, number));
        }
        history.sent((0, 4), qos, 0);
        received.iter().for_each(|number| history.received(receiver, (0, *number)));
        history.problem(has_copies)
    }

    #[test]
    fn acknowledged_message_must_arrive_with_or_without_copies() {
        for has_copies in [true, false] {
            assert_eq!(problem(1, &[1, 2, 3], has_copies), None);
            let lost = "s has lost 1 acknowledged messages, first (0, 2)";
            assert_eq!(problem(1, &[1, 3, 4], has_copies).as_deref(), Some(lost));
        }
    }

    #[test]
    fn only_qos_1_may_arrive_twice_in_a_home_with_copies() {
        let twice = [1, 2, 1, 3];
        assert_eq!([problem(1, &twice, true), problem(2, &twice, false)], [None, None]);
        for qos in [0, 2] {
            assert!(problem(qos, &twice, true).is_some_and(|it| it.contains("(0, 1) 2 times")));
        }
    }

    #[test]
    fn first_arrivals_keep_their_order_in_a_home_with_copies() {
        assert_eq!(problem(1, &[1, 3, 2], true).as_deref(), Some("s has got (0, 2) after (0, 3)"));
        assert_eq!(problem(1, &[1, 3, 2], false), None);
    }
}
