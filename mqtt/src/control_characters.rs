//! Remembers the clients that have recently sent a control character in a topic or property, so
//! that an alarm can name them.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;

/// What a client is told, in the log and in its list of denials.
pub(crate) const WHY: &str = "the topic has a control character or a non-character, which would \
    stop subscribers that use libmosquitto; remove it in the client";

/// Maximum number of clients that are remembered. Others are only logged, until a place is free.
const SENDERS_MAX: usize = 10;
/// A client is forgotten this long after its last such message.
const REMEMBERED_FOR: Duration = Duration::from_mins(5);

/// Client IDs, each with the time at which it is forgotten.
#[derive(Debug, Default)]
pub(crate) struct Senders(Vec<(Arc<str>, Instant)>);

impl Senders {
    pub(crate) fn note(&mut self, now: Instant, client_id: &Arc<str>) {
        self.0.retain(|(_, until)| now < *until);
        let until = now + REMEMBERED_FOR;
        if let Some(known) = self.0.iter_mut().find(|(id, _)| id == client_id) {
            known.1 = until;
        } else if self.0.len() < SENDERS_MAX {
            self.0.push((client_id.clone(), until));
        }
    }

    pub(crate) fn recent(&self, now: Instant) -> Vec<Arc<str>> {
        self.0.iter().filter(|(_, until)| now < *until).map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_list_takes_a_new_sender_once_another_has_been_quiet() {
        let (begin, mut senders) = (Instant::now(), Senders::default());
        for number in 0..=SENDERS_MAX {
            senders.note(begin, &number.to_string().into());
        }
        assert_eq!(senders.recent(begin).len(), SENDERS_MAX);
        senders.note(begin + REMEMBERED_FOR / 2, &"0".into());
        senders.note(begin + REMEMBERED_FOR, &"new".into());
        assert_eq!(senders.recent(begin + REMEMBERED_FOR), ["0".into(), "new".into()]);
        assert_eq!(senders.recent(begin + 2 * REMEMBERED_FOR), []);
    }
}
