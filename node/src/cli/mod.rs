//! The command line: what can be said, as plain values. Those who carry it out come after.
//!
//! One file per command, with its help and its examples. Help lists nothing that does nothing.

mod acl;
mod advice;
mod ask;
mod backup;
mod backup_file;
mod client;
mod clients;
mod cluster;
mod cluster_drain;
mod cluster_form;
mod cluster_homes;
mod completions;
mod config;
mod config_import;
mod context;
mod contexts;
mod doctor;
mod doctor_checks;
mod examples;
mod exit;
mod faults;
mod https;
mod keys;
mod link;
mod link_apply;
mod link_both;
mod link_plan;
mod link_run;
mod link_sites;
mod link_watch;
mod man;
mod mqtt;
mod out;
mod progress;
mod publish;
mod remote;
mod repair;
mod retained;
mod routes;
mod rows;
mod start;
mod subs;
mod subscribe;
mod trust;
mod users;
mod version;
mod yaml;

use clap::{CommandFactory as _, FromArgMatches as _};

pub(crate) use acl::{AclArgs, run_acl};
pub(crate) use backup::{BackupArgs, RestoreArgs, run_backup, run_restore};
pub(crate) use client::Failure;
pub(crate) use clients::{ClientsArgs, run_clients};
pub(crate) use cluster::{ClusterArgs, run_cluster};
pub(crate) use completions::{CompletionsArgs, run_completions};
pub(crate) use config::{ConfigArgs, run_config};
pub(crate) use context::{ContextArgs, run_context};
pub(crate) use doctor::{DoctorArgs, run_doctor};
pub(crate) use exit::Exit;
pub(crate) use keys::{KeysArgs, run_keys};
pub(crate) use link::LinkArgs;
pub(crate) use link_run::run_link;
pub(crate) use man::{ManArgs, run_man};
pub(crate) use mqtt::Connection as MqttConnection;
pub(crate) use out::fail;
pub(crate) use publish::{PubArgs, run_pub};
pub(crate) use repair::{RepairArgs, run_repair};
pub(crate) use retained::{RetainedArgs, run_retained};
pub(crate) use routes::{RoutesArgs, run_routes};
pub(crate) use start::{StartArgs, report};
pub(crate) use subs::{SubsArgs, run_subs};
pub(crate) use subscribe::{SubArgs, run_sub};
pub(crate) use users::{UsersArgs, run_users};
pub(crate) use version::{VersionArgs, run_version};

/// A clustered MQTT broker whose heart is cluster linking.
#[derive(Debug, clap::Parser)]
#[command(name = "spanmq", version, after_help = exit::HELP, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// The command line of this process. Help and mistakes end it.
    pub(crate) fn read() -> Self {
        let matches = examples::complete(Self::command()).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Start(Box<StartArgs>),
    Demo(crate::demo::DemoArgs),
    Cluster(Box<ClusterArgs>),
    Link(Box<LinkArgs>),
    Clients(Box<ClientsArgs>),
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

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn the_command_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_examples() {
        fn visit(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(examples.contains("Examples:\n  "), "{path} has no examples");
            assert!(command.get_about().is_some(), "{path} says nothing about itself");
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
