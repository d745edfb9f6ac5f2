//! The details of the alarm about the sessions of absent clients.

use spanmq_mqtt::BrokerHandle;

use super::shortened;

pub(super) fn left_behind(broker: &BrokerHandle) -> Vec<String> {
    let patterns = broker.sessions_left_behind().into_iter().map(|it| {
        let (pattern, example) = (shortened(&it.prefix) + "*", shortened(&it.example));
        format!("{} of {pattern:?}, such as {example:?}", it.sessions)
    });
    patterns.collect()
}
