//! The command line of `spanmq`: its arguments, and every command but `start` and `demo`.
//!
//! `commands` has one module per command, with its help and its examples.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]
#![allow(rustdoc::broken_intra_doc_links, rustdoc::bare_urls, reason = "comments are help texts")]

mod api;
mod bootstrap_key;
mod commands;
mod examples;
mod exit;
pub mod link_token;
mod mqtt;
#[cfg(test)]
mod reference;
mod terminal;
mod trust;

use clap::{CommandFactory as _, FromArgMatches as _};
use spanmq_config::{ConfigErrors, Inputs, Loaded};

pub use bootstrap_key::BootstrapKey;
use commands::acl::{AclArgs, run_acl};
use commands::backup::{BackupArgs, RestoreArgs, run_backup, run_restore};
use commands::bans::{BansArgs, run_bans};
use commands::clients::{ClientsArgs, run_clients};
use commands::cluster::{ClusterArgs, run_cluster};
use commands::completions::{CompletionsArgs, run_completions};
use commands::config::{ConfigArgs, run_config};
use commands::context::{ContextArgs, run_context};
pub use commands::demo::DemoArgs;
use commands::doctor::{DoctorArgs, run_doctor};
use commands::keys::{KeysArgs, run_keys};
use commands::link::LinkArgs;
use commands::link::run::run_link;
use commands::listeners::{ListenersArgs, run_listeners};
use commands::man::{ManArgs, run_man};
use commands::publish::{PubArgs, run_pub};
use commands::repair::{RepairArgs, run_repair};
use commands::retained::{RetainedArgs, run_retained};
use commands::routes::{RoutesArgs, run_routes};
pub use commands::start::{StartArgs, report};
use commands::subs::{SubsArgs, run_subs};
use commands::subscribe::{SubArgs, run_sub};
use commands::topics::{TopicsArgs, run_topics};
use commands::trace::{TraceArgs, run_trace};
use commands::users::{UsersArgs, run_users};
use commands::version::{VersionArgs, run_version};
pub use exit::Exit;
pub use mqtt::Connection as MqttConnection;
pub use spanmq_api_model::LinkSummary;
pub use terminal::failure::Failure;
pub use terminal::out::fail;

/// A clustered MQTT broker built around cluster linking.
#[derive(Debug, clap::Parser)]
#[command(name = "spanmq", version, after_help = exit::HELP, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Start(Box<StartArgs>),
    Demo(DemoArgs),
    Cluster(Box<ClusterArgs>),
    Link(Box<LinkArgs>),
    Trace(Box<TraceArgs>),
    Topics(Box<TopicsArgs>),
    Clients(Box<ClientsArgs>),
    Bans(Box<BansArgs>),
    Listeners(Box<ListenersArgs>),
    Subs(Box<SubsArgs>),
    Routes(Box<RoutesArgs>),
    Retained(Box<RetainedArgs>),
    Pub(Box<PubArgs>),
    Sub(Box<SubArgs>),
    Users(Box<UsersArgs>),
    Keys(Box<KeysArgs>),
    Acl(Box<AclArgs>),
    Config(ConfigArgs),
    Context(Box<ContextArgs>),
    Backup(Box<BackupArgs>),
    Restore(Box<RestoreArgs>),
    Doctor(Box<DoctorArgs>),
    Repair(RepairArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
    Version(VersionArgs),
}

/// Loads a configuration and the files that it references, exactly as `spanmq start` does.
pub type CheckConfig = fn(&Inputs) -> Result<Loaded, ConfigErrors>;

/// The build information and entry points that the binary provides to the commands.
pub struct Program {
    /// The commit that the binary was built from.
    pub commit: &'static str,
    /// Runs a node.
    pub start: fn(StartArgs) -> Exit,
    pub check: CheckConfig,
    /// Runs the demo. Returns true if no acknowledged message was lost.
    pub demo: fn(&DemoArgs) -> anyhow::Result<bool>,
}

/// Runs the command line of this process. Help and usage errors end the process.
pub fn run(program: &Program) -> Exit {
    // Leak the string, because clap accepts only a static one here.
    let version = &*format!("{} (commit {})", env!("CARGO_PKG_VERSION"), program.commit).leak();
    let command = || Cli::command().version(version);
    // Only help and usage errors show the examples, which take longer to gather than to parse.
    let with_examples = |_| examples::complete(command()).get_matches();
    let matches = command().try_get_matches().unwrap_or_else(with_examples);
    let done = match Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command {
        Command::Start(args) => Ok((program.start)(*args)),
        Command::Demo(args) => match (program.demo)(&args) {
            Ok(passed) => Ok(if passed { Exit::Ok } else { Exit::Failed }),
            Err(error) => Ok(fail(format!("{error:#}"))),
        },
        Command::Cluster(args) => run_cluster(&args),
        Command::Config(args) => Ok(run_config(&args, program.check)),
        Command::Link(args) => run_link(&args),
        Command::Trace(args) => run_trace(&args),
        Command::Topics(args) => run_topics(&args),
        Command::Clients(args) => run_clients(&args),
        Command::Bans(args) => run_bans(&args),
        Command::Listeners(args) => run_listeners(&args),
        Command::Subs(args) => run_subs(&args),
        Command::Routes(args) => run_routes(&args),
        Command::Retained(args) => run_retained(&args),
        Command::Pub(args) => run_pub(&args),
        Command::Sub(args) => run_sub(&args),
        Command::Users(args) => run_users(&args),
        Command::Keys(args) => run_keys(&args),
        Command::Acl(args) => run_acl(&args),
        Command::Context(args) => run_context(&args),
        Command::Backup(args) => run_backup(&args),
        Command::Restore(args) => run_restore(&args),
        Command::Doctor(args) => Ok(run_doctor(&args, program.check)),
        Command::Repair(args) => Ok(run_repair(&args)),
        Command::Completions(args) => Ok(run_completions(&args)),
        Command::Man(args) => Ok(run_man(&args)),
        Command::Version(args) => Ok(run_version(&args, program.commit)),
    };
    done.unwrap_or_else(Failure::end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn command_definitions_pass_claps_consistency_checks() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_examples() {
        fn visit(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(examples.contains("Examples:\n  "), "{path} has no examples");
            assert!(command.get_about().is_some(), "{path} has no description");
            command.get_subcommands().for_each(|sub| visit(sub, &path));
        }
        visit(&examples::complete(Cli::command()), "");
    }

    #[test]
    fn wrong_usage_exits_with_2() {
        let error = Cli::try_parse_from(["spanmq", "start", "--no-such"]).unwrap_err();
        assert_eq!(error.exit_code(), i32::from(Exit::Usage.code()));
    }
}
