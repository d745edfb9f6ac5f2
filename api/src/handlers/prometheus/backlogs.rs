//! Metrics of waiting and lost messages (decision 95). At most 20 queues have series of their own.

use std::time::Duration;

use spanmq_queue::HolderKind;
use spanmq_queue::backlog::End;
use spanmq_queue::loss::LossReason;

use super::text::{Kind, Text};
use crate::ports::Node;

pub(super) fn write(text: &mut Text, node: &dyn Node) {
    let view = node.backlogs();
    for kind in [HolderKind::Session, HolderKind::Spool, HolderKind::Link] {
        let (total, labels) = (view.survey.total(kind), [("kind", <&str>::from(kind))]);
        let mut gauge = |name, help, value| text.add(Kind::Gauge, name, help, &labels, value);
        let help = "Sessions, spools or links in which messages wait.";
        gauge("backlog_queues", help, total.queues as f64);
        let help = "Messages that are queued or in flight in all sessions, spools or links.";
        gauge("backlog_messages", help, total.size.messages as f64);
        let help = "Bytes of the waiting messages. A message counts in each queue that has it.";
        gauge("backlog_bytes", help, total.size.bytes as f64);
        let help = "How long the oldest of the waiting messages has waited.";
        gauge("backlog_oldest_age_seconds", help, total.age.as_secs_f64());
        let help = "Estimated time until the first backlog reaches a limit or the end of the node's \
                    room; +Inf if none will.";
        gauge("backlog_end_seconds", help, seconds(total.end));
    }
    for backlog in view.survey.named() {
        let name = backlog.holder.short_name();
        let labels = [("kind", <&str>::from(backlog.holder.kind)), ("queue", name.as_str())];
        let mut gauge = |name, help, value| text.add(Kind::Gauge, name, help, &labels, value);
        let help =
            "Waiting messages of one of the ten largest backlogs, or of the ten that end first.";
        gauge("backlog_top_messages", help, backlog.size.messages as f64);
        gauge("backlog_top_bytes", "Bytes of such a backlog.", backlog.size.bytes as f64);
        let help =
            "How long the oldest message of such a backlog has waited; NaN until it is known.";
        let age_s = backlog.age.as_ref().map_or(f64::NAN, Duration::as_secs_f64);
        gauge("backlog_top_oldest_age_seconds", help, age_s);
        let help = "Estimated time until such a backlog reaches its end; +Inf if it will not.";
        gauge("backlog_top_end_seconds", help, seconds(backlog.end));
    }
    for reason in LossReason::ALL {
        let (reason, lost) = (<&str>::from(*reason), view.lost.get(*reason));
        let help = "QoS 1 and 2 messages that a session, shared group, spool or link has given up \
                    after their publisher was acknowledged.";
        text.add(Kind::Counter, "messages_lost_total", help, &[("reason", reason)], lost as f64);
    }
}

fn seconds(end: Option<End>) -> f64 {
    end.map_or(f64::INFINITY, |it| it.after.as_secs() as f64)
}
