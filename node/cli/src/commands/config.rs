//! `spanmq config check | show | schema | import`.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};
use spanmq_config::{
    ConfigErrors, Effective, Inputs, Loaded, Origin, Warning, load, render, schema,
};

use super::config_import::{ImportArgs, import};
use super::start::{environment, report, report_warnings};
use crate::terminal::out::{self, Format};
use crate::{CheckConfig, Exit};

/// Checks, shows and imports configuration files.
#[derive(Debug, clap::Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    pub command: ConfigCommand,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ConfigCommand {
    Check(CheckArgs),
    Show(ShowArgs),
    Schema(SchemaArgs),
    Import(ImportArgs),
}

/// Configuration sources for the commands that do not start a node.
#[derive(Debug, clap::Args)]
pub(crate) struct Source {
    /// Configuration file; without it, only defaults and environment variables apply
    #[arg(value_name = "FILE", env = "SPANMQ_CONFIG")]
    pub file: Option<PathBuf>,
    /// Ignore SPANMQ_… and EMQX_… environment variables
    #[arg(long)]
    pub no_env: bool,
}

impl Source {
    fn inputs(&self) -> Inputs {
        let mut env = environment();
        if self.no_env {
            // Remove only SPANMQ_ and EMQX_ variables: the file may use others, like `${HOME}`.
            env.retain(|(name, _)| !name.starts_with("SPANMQ_") && !name.starts_with("EMQX_"));
        }
        Inputs { file: self.file.clone(), env, ..Inputs::default() }
    }
}

/// Validates a configuration as `spanmq start` would, and reports all errors.
///
/// Also reads all files that the configuration references: rules, users, keys and certificates.
/// Exits with 1 if a node would not start.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq config check /etc/spanmq/spanmq.conf
  spanmq config check --no-env spanmq.conf -o json")]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    pub source: Source,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// Shows settings, with secrets masked as ***.
///
/// Without --effective, shows only settings that differ from the built-in defaults. The output uses
/// the syntax of a configuration file.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq config show spanmq.conf
  spanmq config show spanmq.conf --effective --origin
  spanmq config show --effective -o json")]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    pub source: Source,
    /// Show all settings, including those with their default value
    #[arg(long)]
    pub effective: bool,
    /// Show where each value comes from: default, file:line:column, env NAME
    #[arg(long)]
    pub origin: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// Prints the JSON Schema of the configuration file.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq config schema > spanmq.schema.json")]
pub(crate) struct SchemaArgs {
    /// Output format: json or yaml; table prints json
    #[arg(short, long, value_enum, default_value_t = Format::Json)]
    pub output: Format,
}

pub(crate) fn run_config(args: &ConfigArgs, read: CheckConfig) -> Exit {
    match &args.command {
        ConfigCommand::Check(args) => check(args, read),
        ConfigCommand::Show(args) => show(args),
        ConfigCommand::Import(args) => import(args, read),
        ConfigCommand::Schema(args) => out::document(&schema(), args.output),
    }
}

fn check(args: &CheckArgs, read: CheckConfig) -> Exit {
    let result = read(&args.source.inputs());
    let failed = result.is_err();
    let printed = match (&result, args.output) {
        (Ok(loaded), Format::Table) => {
            report_warnings(&loaded.warnings);
            let (file, also) =
                (named(args.source.file.as_deref()), warning_count(&loaded.warnings));
            out::print(format!("{file}: ok, {also}\n"))
        }
        (Err(errors), Format::Table) => {
            report(errors);
            let (wrong, also) = (errors.errors.len(), warning_count(&errors.warnings));
            let file = named(args.source.file.as_deref());
            out::error(None, format!("{file}: {}, {also}", counted(wrong, "error")));
            Exit::Failed
        }
        (result, format) => out::document(&findings(result), format),
    };
    if failed { Exit::Failed } else { printed }
}

fn named(file: Option<&Path>) -> String {
    file.map_or_else(|| "defaults and environment".into(), |file| file.display().to_string())
}

fn warning_count(warnings: &[Warning]) -> String {
    counted(warnings.iter().filter(|warning| !warning.is_notice()).count(), "warning")
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn findings(result: &Result<Loaded, ConfigErrors>) -> Value {
    let (warnings, errors) = match result {
        Ok(loaded) => (&loaded.warnings, &[][..]),
        Err(errors) => (&errors.warnings, errors.errors.as_slice()),
    };
    let errors: Vec<Value> = errors
        .iter()
        .map(|error| {
            let mut fields = place(&error.origin);
            fields.insert("message".into(), error.problem.to_string().into());
            Value::Object(fields)
        })
        .collect();
    let warnings: Vec<Value> = warnings.iter().map(|warning| warning.to_string().into()).collect();
    json!({ "ok": result.is_ok(), "errors": errors, "warnings": warnings })
}

fn place(origin: &Origin) -> Map<String, Value> {
    let mut fields = Map::from_iter([("origin".to_owned(), origin.to_string().into())]);
    if let Origin::File { file, line, column } = origin {
        fields.insert("file".into(), file.display().to_string().into());
        fields.insert("line".into(), (*line).into());
        fields.insert("column".into(), (*column).into());
    }
    fields
}

fn show(args: &ShowArgs) -> Exit {
    let mut loaded = match load(&args.source.inputs(), spanmq_text::read) {
        Ok(loaded) => loaded,
        Err(errors) => {
            report(&errors);
            return Exit::Failed;
        }
    };
    if !args.effective {
        loaded.effective.retain(|value| value.origin != Origin::Default);
    }
    match args.output {
        Format::Table => out::print(render(&loaded.effective, args.origin)),
        format => out::document(&values(&loaded.effective, args.origin), format),
    }
}

/// The settings as a JSON object: `key: value`, or `key: { value, origin }`.
fn values(effective: &[Effective], with_origin: bool) -> Value {
    let entry = |value: &Effective| {
        if with_origin {
            json!({ "value": value.value, "origin": value.origin.to_string() })
        } else {
            value.value.clone()
        }
    };
    Value::Object(effective.iter().map(|value| (value.key.to_string(), entry(value))).collect())
}
