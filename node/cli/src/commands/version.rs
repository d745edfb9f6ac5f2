//! `spanmq version`.

use serde_json::json;

use crate::Exit;
use crate::terminal::out::{self, Format};

/// Prints the version and the commit.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq version
  spanmq version -o json")]
pub(crate) struct VersionArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

pub(crate) fn run_version(args: &VersionArgs, commit: &str) -> Exit {
    let version = env!("CARGO_PKG_VERSION");
    let (os, arch) = (std::env::consts::OS, std::env::consts::ARCH);
    match args.output {
        Format::Table => out::print(format!("spanmq {version} ({os}, {arch}, commit {commit})\n")),
        format => {
            let document = json!({
                "name": "spanmq", "version": version, "commit": commit, "os": os, "arch": arch
            });
            out::document(&document, format)
        }
    }
}
