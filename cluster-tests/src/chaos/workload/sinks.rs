//! Records the messages that arrive at the HTTP receiver and in Kafka.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::payload;
use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};

pub(super) fn receive_http(arena: &Arena) {
    let Some(receiver) = &arena.grid.sinks.http else { return };
    while !arena.done() {
        for request in receiver.take_requests().into_iter().filter(|it| it.is_accepted) {
            let messages = match request.json() {
                Value::Array(batch) => batch,
                single => vec![single],
            };
            messages.iter().for_each(|it| note(arena, "http", &it["id"], &it["payload"]));
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// Reads Kafka's topic once, at the end of a run.
pub(crate) fn read_kafka(arena: &Arena) {
    match arena.grid.sinks.kafka_records() {
        Ok(all) => {
            all.iter().for_each(|it| note(arena, "kafka", &it["headers"][1], &it["payload"]))
        }
        Err(error) => arena.recorder.incomplete(&format!("Kafka cannot be read: {error:#}")),
    }
}

fn note(arena: &Arena, sink: &str, id: &Value, text: &Value) {
    let message = text.as_str().and_then(|it| payload::decode(it.as_bytes())).unwrap_or_default();
    let value = json!({"p": message["p"], "s": message["s"], "id": id});
    arena.recorder.add(Kind::Recv, sink, Op::Seen, "", value, "");
}
