//! A node: starts and stops its parts, and connects them. The `spanmq` binary only calls [`main`].
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod addresses;
mod alarms;
mod api_port;
mod backlogs;
mod bootstrap;
mod certificates;
mod cgroup;
mod disk;
mod file_links;
mod home_records;
mod homes;
mod housekeeping;
mod isolation;
mod link_tasks;
mod link_topics;
mod log;
mod messaging;
mod preflight;
mod process;
mod query_kind;
mod reload;
mod revocation;
mod running_settings;
mod seed;
mod self_signed;
mod services;
mod sessions;
mod settings;
#[cfg(feature = "testing")]
mod simulated;
mod start;
mod sys_topics;
mod systemd;
mod unreachable;
mod upgrade;
mod usage;
mod validate;
mod watch;
mod wiring;

use std::process::ExitCode;

use spanmq_cli::{Exit, Program, StartArgs};

#[cfg(feature = "testing")]
pub use simulated::SimulatedNode;

/// The commit that this program was built from (`build.rs`).
const COMMIT: &str = env!("SPANMQ_COMMIT");

/// Runs the command in the arguments of this process.
pub fn main() -> ExitCode {
    spanmq_cli::run(&Program {
        commit: COMMIT,
        start,
        check: |inputs| validate::read(inputs).map(|checked| checked.loaded),
        demo: |args| spanmq_demo::run(args, process::available_memory()),
    })
    .into()
}

fn start(args: StartArgs) -> Exit {
    process::reserve_descriptors();
    let checked = match validate::read(&args.inputs()) {
        Ok(checked) => checked,
        Err(errors) => {
            spanmq_cli::report(&errors);
            return Exit::Failed;
        }
    };
    match start::run(args.inputs(), checked, args.exit_with_stdin, args.dashboard_dir) {
        Ok(()) => Exit::Ok,
        Err(error) => {
            let reason = format!("{error:#}");
            systemd::failed(&reason);
            spanmq_cli::fail(reason)
        }
    }
}
