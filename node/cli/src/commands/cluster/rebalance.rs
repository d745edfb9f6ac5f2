//! `spanmq cluster rebalance`.

use std::cell::Cell;

use serde::Deserialize;
use serde_json::{Value, json};
use spanmq_api_model::{BalancingInfo, HomeMove, HomesInfo};

use crate::Exit;
use crate::api::client::{Client, wait_for};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::table;

const PATH: &str = "/cluster/rebalance";

/// Spreads the persistent sessions evenly over the nodes.
///
/// The cluster makes one plan, which moves each session home at most once. The persistent clients
/// of a moving home reconnect once, and keep their sessions. If a plan is running already, the
/// command shows that one.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq cluster rebalance --dry-run
  spanmq cluster rebalance --wait --timeout 10m   exits with 5 unless all homes have moved")]
pub(crate) struct RebalanceArgs {
    /// Show the plan, and move nothing
    #[arg(long)]
    dry_run: bool,
    /// Wait until the plan has ended
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
}

pub(crate) fn run_rebalance(args: &RebalanceArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let answer = Client::new(remote)?.post(PATH, &json!({ "dry_run": args.dry_run }))?;
    let plan = BalancingInfo::deserialize(&answer).map_err(|_| Failure::unexpected(PATH))?;
    let row = |it: &HomeMove| {
        vec![it.home.clone(), it.from.clone(), it.to.clone(), it.sessions.to_string()]
    };
    let shown = match remote.output {
        Format::Table if plan.moves.is_empty() => Exit::Ok,
        Format::Table => table(&["HOME", "FROM", "TO", "SESSIONS"], plan.moves.iter().map(row)),
        format => out::document(&answer, format),
    };
    if plan.moves.is_empty() {
        out::notice("nothing to move: the sessions are as even as their homes allow");
    } else if args.dry_run {
        out::notice("this was a dry run, and changed nothing");
    } else if args.wait {
        wait(&plan.moves, remote)?;
    } else {
        let status = remote.command(&["cluster", "status"]);
        out::notice(format!("the homes are moving; `{status}` shows the progress"));
    }
    Ok(shown)
}

fn wait(moves: &[HomeMove], remote: &RemoteArgs) -> Result<(), Failure> {
    let done = Cell::new(0);
    let poll = |client: &Client| {
        let mut status = client.get("/cluster/homes")?;
        let homes = HomesInfo::deserialize(&status).map(|it| it.homes).unwrap_or_default();
        let has_left = |planned: &&HomeMove| {
            !homes.iter().any(|it| it.name == planned.home && it.server == planned.from)
        };
        let count = moves.iter().filter(has_left).count();
        if done.replace(count) != count {
            out::notice(format!("{count} of {} moves are complete", moves.len()));
        }
        Ok(status["balancing"].take())
    };
    let (_, has_ended) = wait_for(remote, poll, |it: &Value| it["state"] != "moving")?;
    let problem = match has_ended {
        true if done.get() == moves.len() => return Ok(()),
        true => "the plan has ended early, for example because a member has failed",
        false => "the homes are still moving",
    };
    let status = remote.command(&["cluster", "status"]);
    Err(Failure::new(Exit::ConditionNotMet, format!("{problem}; see `{status}`")))
}
