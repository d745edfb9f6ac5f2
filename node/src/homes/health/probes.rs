//! Small pieces of work that show whether a node is slow while it has no real work.

use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use spanmq_clock::Stopwatch;
use spanmq_host::blocking;
use spanmq_replica::{Decision, Sample, Standing, Symptom};

use crate::homes::Homes;

/// The CPU time of one probe. It spans several periods of a tight CPU limit.
const CPU_TIME: Duration = Duration::from_millis(50);

/// At most one probe of each kind runs at a time.
#[derive(Default)]
pub(super) struct Probes {
    disk: Stopwatch,
    cpu: Stopwatch,
    raft: Stopwatch,
}

impl Probes {
    pub(super) fn take_results(&self) -> Sample {
        let (disk, raft) = (self.disk.take_longest(), self.raft.take_longest());
        let probes = vec![Symptom::Sync(disk), Symptom::Proposal(raft)];
        Sample { probes, cpu_probe: self.cpu.take_longest(), ..Sample::default() }
    }

    pub(super) fn start(&self, homes: &Arc<Homes>, decision: &Decision) {
        if decision.probes_disk {
            let file = homes.data_dir.join("probe");
            // An error is no slowness, and real writes report it.
            run(homes, &self.disk, async {
                drop(blocking(move || spanmq_segment::probe_disk(&file)).await)
            });
        }
        if matches!(decision.standing, Standing::Aside(_)) {
            let raft = homes.raft.clone();
            run(homes, &self.raft, async move { drop(raft.read_barrier().await) });
        }
        if decision.probes_cpu && !spanmq_host::is_simulated() {
            run(homes, &self.cpu, blocking(use_cpu));
        }
    }
}

fn run(homes: &Homes, stopwatch: &Stopwatch, probe: impl Future<Output = ()> + Send + 'static) {
    if stopwatch.running_for().is_none() {
        let timing = stopwatch.start();
        homes.spawn(async move {
            probe.await;
            drop(timing);
        });
    }
}

fn use_cpu() {
    let used =
        || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or(Duration::MAX);
    let until = used().saturating_add(CPU_TIME);
    while used() < until {
        std::hint::spin_loop();
    }
}
