//! The examples at the end of each help text. Each command has its own; a command group shows the
//! first example of each subcommand.

use clap::Command;

/// Maximum number of examples for a command group, so that its help fits on a screen.
const SHOWN_MAX: usize = 8;
const HEAD: &str = "Examples:";

/// Adds examples to every command group in the tree that has none.
pub(crate) fn complete(command: Command) -> Command {
    let command = command.mut_subcommands(complete);
    let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples: Vec<String> =
        command.get_subcommands().filter_map(first).take(SHOWN_MAX).collect();
    if after.contains(HEAD) || examples.is_empty() {
        return command;
    }
    let text = format!("{HEAD}\n{}\n\n{after}", examples.join("\n"));
    command.after_help(text.trim_end().to_owned())
}

/// The first example line that invokes this command, skipping remarks and other commands.
fn first(command: &Command) -> Option<String> {
    let after = command.get_after_help()?.to_string();
    let (_, examples) = after.split_once(HEAD)?;
    let runs_it = |line: &&str| {
        line.starts_with("spanmq ") && line.split(' ').any(|word| word == command.get_name())
    };
    examples.lines().map(str::trim).find(runs_it).map(|line| format!("  {line}"))
}
