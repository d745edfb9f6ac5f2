//! P7 with classes: each traffic class loses and reorders only the messages that its options allow.

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;

use super::honesty::{reported, uncounted};
use super::queues::missing;
use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Event, Kind, Op};
use crate::chaos::plan::{Class, LinkKind, Plan};

/// How many messages may already be in flight or in socket buffers. The checker accepts that newer
/// messages do not overtake this many, whatever their priority.
const IN_FLIGHT_MAX: usize = 40;

/// An acknowledged message. Its index in the list of published messages is its number.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Published {
    class: Class,
    topic: usize,
    round: usize,
    /// Whether the message was published after the outage.
    is_new: bool,
    /// How many messages of the `live_first` class were still in the link's buffer just after the
    /// last post-outage message was published.
    #[serde(skip)]
    waiting: usize,
}

#[derive(Debug, Clone, Copy)]
struct Receipt {
    number: usize,
    retain: bool,
}

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let (mut published, mut numbers, mut at_us) = (Vec::new(), HashMap::new(), 0);
    // For each round, when its last message was published.
    let mut ends_us = BTreeMap::new();
    for write in history.iter().filter(|it| it.op == Op::Write && it.kind == Kind::Invoke) {
        let Ok(mut message) = Published::deserialize(&write.value) else { continue };
        let round = message.round.to_string();
        let end = history.iter().find(|it| it.op == Op::Healed && it.key == round);
        // A round that was cut short is a coverage gap.
        let Some(waiting) = end.and_then(|it| it.value["details"]["waiting"].as_u64()) else {
            return Vec::new();
        };
        message.waiting = if message.is_new { waiting as usize } else { 0 };
        numbers.insert((write.proc.as_str(), write.number("s")), published.len());
        published.push(message);
        at_us = write.t_us;
        ends_us.insert(message.round, at_us);
    }
    let receipt = |event: &Event| {
        let id = (event.value["p"].as_str().unwrap_or_default(), event.number("s"));
        Receipt {
            number: numbers.get(&id).copied().unwrap_or(usize::MAX),
            retain: event.flag("retain"),
        }
    };
    let arrivals = history.iter().filter(|it| it.op == Op::Seen && it.proc == "classes-s0");
    // Two nodes can hold the same backlog, so a buffer's count can include delivered messages.
    let mut first_at_us = HashMap::new();
    arrivals.clone().for_each(|it| _ = first_at_us.entry(receipt(it).number).or_insert(it.t_us));
    for (round, ended_us) in ends_us {
        let waits = |(number, it): &(usize, &Published)| {
            (it.class, it.round) == (Class::LiveFirst, round)
                && first_at_us.get(number).is_none_or(|at| *at > ended_us)
        };
        let unreceived = published.iter().enumerate().filter(waits).count();
        let of_round = published.iter_mut().filter(|it| it.round == round);
        of_round.for_each(|it| it.waiting = it.waiting.min(unreceived));
    }
    let broken =
        all(&published, &Vec::from_iter(arrivals.map(receipt)), plan.link != LinkKind::Cluster);
    let violations = broken
        .into_iter()
        .map(|(symptom, text)| Violation::new(Promise::P7, at_us, text).symptom(symptom));
    let given_up = reported(history, "b");
    violations
        .chain(uncounted(
            "the classes' reader",
            &missing(history, "y/class/", "classes-s0"),
            given_up,
        ))
        .collect()
}

/// Runs all checks and returns the violations. Duplicates are allowed, so order is checked on first
/// deliveries only. `keeps_retain` says whether the retain flag reaches the subscriber.
fn all(
    published: &[Published],
    receipts: &[Receipt],
    keeps_retain: bool,
) -> Vec<(Symptom, String)> {
    if let Some(stray) = receipts.iter().find(|receipt| receipt.number >= published.len()) {
        return vec![(Symptom::Classes, format!("{} was never published", stray.number))];
    }
    let mut arrival = HashMap::new();
    let mut firsts = receipts.to_vec();
    firsts.retain(|receipt| {
        let position = arrival.len();
        *arrival.entry(receipt.number).or_insert(position) == position
    });
    let mut broken = loss(published, &arrival);
    broken.extend(order(published, &firsts));
    broken.extend(retained(published, &firsts, receipts).filter(|_| keeps_retain));
    let late = live_first(published, &firsts).into_iter().map(|it| (Symptom::LiveFirst, it));
    broken.into_iter().map(|it| (Symptom::Classes, it)).chain(late).collect()
}

fn loss(published: &[Published], arrival: &HashMap<usize, usize>) -> Vec<String> {
    let judge = |(number, message): (usize, &Published)| {
        let has_arrived = arrival.contains_key(&number);
        let mut later = (number + 1..published.len()).filter(|later| {
            (published[*later].class, published[*later].round) == (message.class, message.round)
        });
        let next_of_topic =
            later.clone().map(|it| &published[it]).find(|it| it.topic == message.topic);
        let fault = match message.class {
            Class::Aging if has_arrived => "arrived after its max_age",
            Class::Aging => return None,
            Class::Latest if has_arrived && next_of_topic.is_some_and(|next| !next.is_new) => {
                "arrived although a newer value was buffered"
            }
            Class::Latest if next_of_topic.is_some() => return None,
            Class::Small if has_arrived && later.any(|later| !arrival.contains_key(&later)) => {
                "was kept while a newer one was dropped"
            }
            Class::Small if !has_arrived && later.next().is_some() => return None,
            _ if has_arrived => return None,
            _ => "is lost",
        };
        Some(format!("{number} of class {} {fault}", message.class.name()))
    };
    published.iter().enumerate().filter_map(judge).collect()
}

/// Checks that each class arrives in publish order, and that a backlog drains by descending
/// priority.
fn order(published: &[Published], firsts: &[Receipt]) -> Vec<String> {
    let (mut last_number, mut last_class, mut broken) =
        (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for &Receipt { number, .. } in firsts {
        let Published { class, topic, round, is_new, .. } = published[number];
        let sequence = match class {
            Class::Latest => (class, topic, false),
            Class::LiveFirst => (class, round, is_new),
            _ => (class, 0, false),
        };
        if let Some(last) = last_number.insert(sequence, number).filter(|last| *last > number) {
            broken.push(format!("{number} of class {} arrived after {last}", class.name()));
        }
        if !is_new && let Some(lower) = last_class.insert(round, class).filter(|last| *last > class)
        {
            broken.push(format!(
                "{number} of class {} arrived after class {}",
                class.name(),
                lower.name()
            ));
        }
    }
    broken
}

/// Checks that new `live_first` messages overtake the backlog that was buffered when they were
/// published.
fn live_first(published: &[Published], firsts: &[Receipt]) -> Vec<String> {
    let arrived: Vec<_> = firsts
        .iter()
        .map(|it| (it.number, published[it.number]))
        .filter(|it| it.1.class == Class::LiveFirst)
        .collect();
    let judge = |(position, (number, message)): (usize, &(usize, Published))| {
        let behind = arrived[position..].iter().filter(|(_, it)| it.round == message.round).count();
        let new = published
            .iter()
            .filter(|it| it.class == message.class && it.round == message.round && it.is_new);
        (behind + new.count() + IN_FLIGHT_MAX < message.waiting)
            .then(|| format!("{number} is new, and waited for the backlog of its class"))
    };
    arrived.iter().enumerate().filter_map(judge).collect()
}

/// Checks that no retained value overwrites a newer one, and that the newest is retained at the
/// end.
fn retained(
    published: &[Published],
    firsts: &[Receipt],
    receipts: &[Receipt],
) -> impl Iterator<Item = String> {
    let all = published.iter().enumerate().filter(|(_, it)| it.class == Class::LiveFirst);
    let newest: BTreeMap<_, _> = all.map(|(number, it)| (it.topic, number)).collect();
    newest.into_iter().filter_map(|(topic, newest)| {
        let numbers = |of: &[Receipt]| -> Vec<_> {
            let flagged = of.iter().filter(|it| it.retain && published[it.number].topic == topic);
            flagged.map(|it| it.number).collect()
        };
        let is_right = numbers(firsts).is_sorted() && numbers(receipts).last() == Some(&newest);
        (!is_right).then(|| {
            format!("topic {topic} has retained {:?}, the newest is {newest}", numbers(receipts))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::Class::*;
    use super::*;

    /// Runs the checker on a made-up history with one topic and one outage, and returns the
    /// violations. The messages from index `new` on are published after the outage.
    fn broken(classes: &[Class], new: usize, received: &[usize]) -> String {
        let message = |(number, class): (usize, &Class)| {
            let waiting = if number >= new { classes.len() } else { 0 };
            Published { class: *class, topic: 0, round: 0, is_new: number >= new, waiting }
        };
        let receipt =
            |number: &usize| Receipt { number: *number, retain: *number + 1 == classes.len() };
        let published = Vec::from_iter(classes.iter().enumerate().map(message));
        let found = all(&published, &Vec::from_iter(received.iter().map(receipt)), true);
        Vec::from_iter(found.into_iter().map(|(_, text)| text)).join("; ")
    }

    #[test]
    fn checker_accepts_a_lost_message_only_if_the_options_of_its_class_permit_it() {
        let classes = [Small, Small, Small, Latest, Latest, Aging, Plain];
        assert_eq!(broken(&classes, 7, &[4, 6, 6, 1, 2]), "");
        for (received, fault) in [
            (&[4, 1, 2][..], "6 of class default is lost"),
            (&[6, 2], "4 of class latest is lost"),
            (&[3, 4, 6, 2], "a newer value was buffered"),
            (&[5, 4, 6, 2], "max_age"),
            (&[4, 6, 0, 2], "a newer one was dropped"),
            (&[6, 4, 2], "after class default"),
            (&[4, 6, 2, 1], "arrived after 2"),
        ] {
            let found = broken(&classes, 7, received);
            assert!(found.contains(fault), "{received:?}: {found}");
        }
    }

    #[test]
    fn checker_requires_new_live_first_messages_to_overtake_old_ones_and_stay_retained() {
        let (classes, backlog) = ([LiveFirst; 100], Vec::from_iter(0..99));
        assert_eq!(broken(&classes, 99, &[&[99], &backlog[..]].concat()), "");
        assert!(
            broken(&classes, 99, &[&backlog[..], &[99]].concat())
                .contains("waited for the backlog")
        );
        let message =
            |is_new| Published { class: LiveFirst, topic: 0, round: 0, is_new, waiting: 0 };
        let overwritten = [1, 0].map(|number| Receipt { number, retain: true });
        assert_eq!(all(&[message(false), message(true)], &overwritten, true).len(), 1);
    }
}
