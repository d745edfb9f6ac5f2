//! Reports to the running traces how their messages leave a link's buffer.

use spanmq_link_protocol::send::{Answer, Fate};
use spanmq_trace::{Kind, Step, tracer};

use super::log::Log;
use super::record::{Buffered, decode};

/// Reports a step of a buffered message if it is traced. Call it before the message is removed.
#[inline]
pub(super) fn step(log: &Log, sequence: u64, link: &str, step: Step<'_>) {
    if spanmq_trace::is_on() {
        log.queue.get(sequence).into_iter().for_each(|entry| of_entry(log, entry, link, step));
    }
}

#[cold]
pub(super) fn of_entry(log: &Log, entry: &Buffered, link: &str, step: Step<'_>) {
    if entry.head.is_traced
        && let Some(record) = log.payload(entry).and_then(decode)
    {
        tracer().followed(&record.id, step.link(link));
    }
}

pub(super) fn dropped(cause: &str) -> Step<'_> {
    Step::new(Kind::Dropped).cause(cause)
}

#[cold]
pub(super) fn finished(log: &Log, sequence: u64, link: &str, fate: &Fate) {
    match fate {
        Fate::Delivered => step(log, sequence, link, Step::new(Kind::Sent)),
        Fate::Written => step(log, sequence, link, Step::new(Kind::Sent).cause("qos0")),
        Fate::Expired => step(log, sequence, link, dropped("expired")),
        Fate::GivenUp(why) => {
            step(log, sequence, link, dropped("given_up").detail(&|| why.to_string()))
        }
    }
}

/// Reports an answer with which the remote has not taken a message.
#[cold]
pub(super) fn answered(log: &Log, entry: &Buffered, link: &str, answer: &Answer) {
    if let Answer::Down(why, _) | Answer::Unavailable(why, _) | Answer::Refused(why) = answer {
        of_entry(log, entry, link, Step::new(Kind::Retrying).detail(&|| why.to_string()));
    }
}
