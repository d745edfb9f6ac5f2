//! The details of the alarms about the sessions of absent clients.

use spanmq_mqtt::{BrokerHandle, LostQueue};

use super::shortened;

pub(super) fn lost_queues(broker: &BrokerHandle) -> Vec<String> {
    let describe = |LostQueue { client_id, messages, was_early }| {
        let how = if was_early { "was ended for room" } else { "expired" };
        format!("{:?} {how} with {messages} queued", shortened(&client_id))
    };
    broker.lost_queues().into_iter().map(describe).collect()
}

pub(super) fn left_behind(broker: &BrokerHandle) -> Vec<String> {
    let patterns = broker.sessions_left_behind().into_iter().map(|it| {
        let (pattern, example) = (shortened(&it.prefix) + "*", shortened(&it.example));
        format!("{} of {pattern:?}, such as {example:?}", it.sessions)
    });
    patterns.collect()
}
