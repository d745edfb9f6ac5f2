//! Examples at the end of each help: commands have their own, and those that only group others show the
//! first one of each.

use clap::Command;

/// More would fill the screen.
const SHOWN_MAX: usize = 8;
const HEAD: &str = "Examples:";

/// The same tree with examples everywhere.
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

/// The first line below the heading that runs this very command; some examples begin with a remark.
fn first(command: &Command) -> Option<String> {
    let after = command.get_after_help()?.to_string();
    let (_, examples) = after.split_once(HEAD)?;
    let runs_it = |line: &&str| {
        line.starts_with("spanmq ") && line.split(' ').any(|word| word == command.get_name())
    };
    examples.lines().map(str::trim).find(runs_it).map(|line| format!("  {line}"))
}
