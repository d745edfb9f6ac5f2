//! The `spanmq` binary.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod alarms;
mod away;
mod checked;
mod cli;
mod demo;
mod disk;
mod forming;
mod homes;
mod link_topics;
mod log;
mod preflight;
mod reload;
mod seed;
mod service;
mod start;
mod upkeep;
mod wards;
mod watch;
mod wiring;

pub(crate) use spanmq_text as text_file;
use std::process::ExitCode;

fn main() -> ExitCode {
    match cli::Cli::read().command {
        cli::Command::Start(args) => match checked::read(&args.inputs()) {
            Ok(checked) => run(checked, *args),
            Err(errors) => {
                cli::report(&errors);
                cli::Exit::Failed
            }
        },
        cli::Command::Demo(args) => match demo::run(&args) {
            Ok(true) => cli::Exit::Ok,
            Ok(false) => cli::Exit::Failed,
            Err(error) => cli::fail(format!("{error:#}")),
        },
        cli::Command::Cluster(args) => cli::run_cluster(&args),
        cli::Command::Config(args) => cli::run_config(&args),
        cli::Command::Link(args) => cli::run_link(&args),
        cli::Command::Clients(args) => cli::run_clients(&args),
        cli::Command::Subs(args) => cli::run_subs(&args),
        cli::Command::Routes(args) => cli::run_routes(&args),
        cli::Command::Retained(args) => cli::run_retained(&args),
        cli::Command::Pub(args) => cli::run_pub(&args),
        cli::Command::Sub(args) => cli::run_sub(&args),
        cli::Command::Users(args) => cli::run_users(&args),
        cli::Command::Keys(args) => cli::run_keys(&args),
        cli::Command::Acl(args) => cli::run_acl(&args),
        cli::Command::Context(args) => cli::run_context(&args),
        cli::Command::Backup(args) => cli::run_backup(&args),
        cli::Command::Restore(args) => cli::run_restore(&args),
        cli::Command::Doctor(args) => cli::run_doctor(&args),
        cli::Command::Repair(args) => cli::run_repair(&args),
        cli::Command::Completions(args) => cli::run_completions(&args),
        cli::Command::Man(args) => cli::run_man(&args),
        cli::Command::Version(args) => cli::run_version(&args),
    }
    .into()
}

fn run(checked: checked::Checked, args: cli::StartArgs) -> cli::Exit {
    match start::run(args.inputs(), checked, args.exit_with_stdin, args.dashboard_dir) {
        Ok(()) => cli::Exit::Ok,
        Err(error) => {
            let reason = format!("{error:#}");
            service::failed(&reason);
            cli::fail(reason)
        }
    }
}
