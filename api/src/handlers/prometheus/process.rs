//! Operating system metrics of this node's process.

use super::text::{Kind, Text};
use crate::ports::ProcessView;

pub(super) fn write(text: &mut Text, process: &ProcessView) {
    let seconds = process.cpu.map(|cpu| cpu.as_secs_f64());
    let numbers = [
        (Kind::Counter, "cpu_seconds_total", "Processor time, user and system.", seconds),
        (Kind::Gauge, "resident_memory_bytes", "Memory in use.", count(process.memory_bytes)),
        (Kind::Gauge, "open_fds", "Open file descriptors.", count(process.descriptors)),
        (Kind::Gauge, "max_fds", "Limit of file descriptors.", count(process.descriptors_max)),
    ];
    for (kind, name, help, value) in numbers {
        if let Some(value) = value {
            text.add(kind, &format!("process_{name}"), help, &[], value);
        }
    }
}

fn count(value: Option<u64>) -> Option<f64> {
    value.map(|value| value as f64)
}
