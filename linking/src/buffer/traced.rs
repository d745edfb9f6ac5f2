//! Reports to the running traces how their messages leave a link's buffer.

use spanmq_link_protocol::send::{Answer, Fate};
use spanmq_trace::{Cause, Kind, Step, tracer};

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

pub(super) fn dropped(cause: Cause) -> Step<'static> {
    Step::new(Kind::Dropped).cause(cause)
}

/// `noted` is a cause that the send engine does not know.
#[cold]
pub(super) fn finished(log: &Log, sequence: u64, link: &str, fate: &Fate, noted: Option<Cause>) {
    let noted = |cause| noted.filter(|it| *it == cause);
    let report = |it: Step<'_>| step(log, sequence, link, it);
    match fate {
        Fate::Delivered => report(Step::new(Kind::Sent).cause(noted(Cause::RemoteUnmatched))),
        Fate::Written => report(Step::new(Kind::Sent).cause(Cause::Qos0)),
        Fate::Expired => report(dropped(noted(Cause::Superseded).unwrap_or(Cause::Expired))),
        Fate::GivenUp(why) => report(dropped(Cause::GivenUp).detail(&|| why.to_string())),
    }
}

/// Reports an answer after which the message stays in the buffer.
#[cold]
pub(super) fn answered(log: &Log, entry: &Buffered, link: &str, answer: &Answer) {
    let report = |it: Step<'_>| of_entry(log, entry, link, it);
    match answer {
        Answer::Down(why, _)
        | Answer::Unavailable(why, _)
        | Answer::Refused(why)
        | Answer::Suspect(Some(why)) => {
            report(Step::new(Kind::Retrying).detail(&|| why.to_string()))
        }
        Answer::Unanswered | Answer::Suspect(None) => {
            report(Step::new(Kind::Retrying).cause(Cause::Unanswered))
        }
        // These are reported with their fate, or were no attempt.
        Answer::Delivered
        | Answer::Written
        | Answer::Expired
        | Answer::Dropped(_)
        | Answer::Unsent => {}
    }
}

/// Reports the messages in memory of a log whose link is deleted.
#[cold]
pub(super) fn closed(log: &Log, link: &str) {
    log.queue.iter_from(0).for_each(|it| of_entry(log, it, link, dropped(Cause::BufferClosed)));
}
