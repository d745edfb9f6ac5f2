//! `spanmq doctor`: whether a node would run well here.

pub(crate) mod checks;

use std::path::PathBuf;

use serde_json::{Value, json};
use spanmq_config::{Flags, Inputs};

use super::start::environment;
use crate::api::remote::RemoteArgs;
use crate::terminal::out::{self, Format};
use crate::terminal::table::table;
use crate::{CheckConfig, Exit};
use checks::{CheckResult, Finding};

/// Checks whether a node runs well on this machine: descriptors, ports, disk, space, certificates and
/// the clocks of the cluster.
///
/// Run it with the configuration of the node, before or while it runs. The clocks of other members
/// are compared when a node can be asked (a context, or SPANMQ_API_KEY and SPANMQ_API_SECRET).
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq doctor --config /etc/spanmq/spanmq.conf
  spanmq doctor --data-dir /var/lib/spanmq -o json
Exit codes: 0 nothing fails (warnings may be there), 5 a check fails")]
pub(crate) struct DoctorArgs {
    /// Configuration file; without it, defaults and environment alone
    #[arg(long, value_name = "FILE", env = "SPANMQ_CONFIG")]
    pub config: Option<PathBuf>,
    /// Folder of everything the node stores [default: that of the configuration]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

pub(crate) fn run_doctor(args: &DoctorArgs, check: CheckConfig) -> Exit {
    let flags = Flags { data_dir: args.data_dir.clone(), ..Flags::default() };
    let inputs = Inputs { file: args.config.clone(), env: environment(), flags };
    let mut findings = vec![checks::descriptors()];
    match check(&inputs) {
        Ok(loaded) => {
            let config = &loaded.config;
            findings.push(Finding::new("config", CheckResult::Ok, "a node would start with it"));
            findings.extend(checks::ports(config));
            findings.extend(checks::disk(&config.node.data_dir));
            findings.extend(checks::certificates(config));
        }
        Err(errors) => findings.extend(errors.errors.iter().map(|error| {
            let text = format!("{}: {}", error.origin, error.problem);
            Finding::new("config", CheckResult::Fail, text)
        })),
    }
    findings.extend(checks::clocks(&args.remote));
    let printed = show(&findings, args.remote.output);
    match findings.iter().map(|finding| finding.verdict).max() {
        Some(CheckResult::Fail) => Exit::ConditionNotMet,
        _ => printed,
    }
}

fn show(findings: &[Finding], format: Format) -> Exit {
    if format != Format::Table {
        let row = |finding: &Finding| {
            json!({
                "check": finding.check,
                "result": finding.verdict.word(),
                "message": finding.text,
            })
        };
        return out::document(&Value::Array(findings.iter().map(row).collect()), format);
    }
    let row = |finding: &Finding| {
        vec![finding.check.to_owned(), finding.verdict.word().to_owned(), finding.text.clone()]
    };
    table(&["CHECK", "RESULT", "WHAT WAS SEEN"], findings.iter().map(row))
}
