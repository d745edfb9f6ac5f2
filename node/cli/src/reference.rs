//! Checks that `docs/commands.md` matches the command tree. `UPDATE=1` regenerates it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use clap::builder::StyledStr;
use clap::{Arg, Args as _, Command, CommandFactory as _};
use strum::{EnumMessage as _, IntoEnumIterator as _};

use crate::api::remote::RemoteArgs;
use crate::{Cli, Exit, link_token};

const COMMANDS: &str = "\
# Commands

Every command of `spanmq`. This page is generated from the program; do not edit it. With `--help`, a command lists its options, with examples.

| command | summary |
|---|---|
";

const OPTIONS: &str = "
## Global options
Every command that calls the REST API takes these. The command `context add` saves an address with its credentials.

| option | variable | meaning |
|---|---|---|
";

const VARIABLES: &str = "
## Other environment variables
| variable | commands | meaning |
|---|---|---|
";

/// Rows of the command reference for the environment variables that clap does not read.
const OTHER_VARIABLES: [[&str; 3]; 5] = [
    [link_token::VARIABLE, "`start`, `link accept`", "A site's [invitation](sites.md#accepting)"],
    ["SPANMQ_A__B", "`start`", "Sets the [configuration key](configuration.md) `a.b`"],
    ["RUST_LOG", "`start`", "Log levels by module; replaces `log.console.level`"],
    ["XDG_CONFIG_HOME", "all with `--context`", "Where contexts are kept [default: `~/.config`]"],
    ["NO_COLOR", "all", "Turns colours off"],
];

const EXIT_CODES: &str = "
## Exit codes
| code | meaning |
|---|---|
";

const NODE_EXIT_CODES: &str = "
A running node exits with 70 after a fatal error, and with 130 after a second SIGTERM or SIGINT.
";

/// Formats text for a table cell.
fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

fn help(text: Option<&StyledStr>) -> String {
    cell(&text.map(ToString::to_string).unwrap_or_default())
}

/// Returns the commands that can be run, leaving out the groups that contain them.
fn leaves(command: &Command) -> Vec<&Command> {
    if !command.has_subcommands() {
        return vec![command];
    }
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).flat_map(leaves).collect()
}

/// The command with its positional arguments and required options.
fn usage(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    cell(&usage.trim_start_matches("Usage: spanmq ").replace(" [OPTIONS]", ""))
}

fn variable(arg: &Arg) -> Option<&str> {
    arg.get_env()?.to_str()
}

fn option_row(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let choices: Vec<_> =
        arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    let value = match choices.is_empty() {
        true => arg.get_value_names().unwrap()[0].to_string(),
        false => choices.join("\\|"),
    };
    let variable = variable(arg).map(|name| format!("`{name}`")).unwrap_or_default();
    let mut meaning = help(arg.get_help());
    if let [default] = arg.get_default_values() {
        write!(meaning, " [default: {}]", default.display()).unwrap();
    }
    format!("| {short}`--{} {value}` | {variable} | {meaning} |\n", arg.get_long().unwrap())
}

/// Rows of the command reference for the environment variables of non-global options.
fn variable_rows(commands: &[&Command]) -> String {
    let mut variables: BTreeMap<&str, (Vec<String>, String)> = BTreeMap::new();
    for command in commands {
        let name = command.get_bin_name().unwrap().trim_start_matches("spanmq ");
        for arg in command.get_arguments().filter(|arg| !arg.is_global_set()) {
            let Some(variable) = variable(arg) else { continue };
            let entry = variables.entry(variable).or_insert((Vec::new(), help(arg.get_help())));
            entry.0.push(format!("`{name}`"));
        }
    }
    let mut out = String::new();
    for (variable, (commands, meaning)) in variables {
        writeln!(out, "| `{variable}` | {} | {meaning} |", commands.join(", ")).unwrap();
    }
    for [variable, commands, meaning] in OTHER_VARIABLES {
        writeln!(out, "| `{variable}` | {commands} | {meaning} |").unwrap();
    }
    out
}

fn reference() -> String {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    let commands = leaves(&cli);
    let mut out = COMMANDS.to_owned();
    for command in &commands {
        writeln!(out, "| `{}` | {} |", usage(command), help(command.get_about())).unwrap();
    }
    let mut global = RemoteArgs::augment_args(Command::new("spanmq")).disable_help_flag(true);
    global.build();
    out += OPTIONS;
    out.extend(global.get_arguments().map(option_row));
    out += VARIABLES;
    out += &variable_rows(&commands);
    out += EXIT_CODES;
    for exit in Exit::iter() {
        writeln!(out, "| {} | {} |", exit.code(), cell(exit.get_documentation().unwrap())).unwrap();
    }
    out + NODE_EXIT_CODES
}

#[test]
fn command_reference_is_up_to_date() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/commands.md");
    let wanted = reference();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, &wanted).unwrap();
    }
    assert!(
        std::fs::read_to_string(&file).unwrap_or_default() == wanted,
        "docs/commands.md is out of date: run `UPDATE=1 cargo test -p spanmq-cli --lib reference`"
    );
}
