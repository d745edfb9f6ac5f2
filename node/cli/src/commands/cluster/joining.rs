//! `spanmq cluster token | secret`: the credentials with which nodes join a cluster.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use spanmq_port::ClusterSecret;

use crate::Exit;
use crate::api::client::{Client, segment, wait_for};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::{confirm, secret_file};
use crate::terminal::table::{cell, cells, items, table};

const TOKENS: &str = "/cluster/join_token";
const SECRET: &str = "/cluster/secret";

/// Creates a join token, or lists and revokes tokens. Anyone who has a token can add a node.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
#[command(after_help = "\
Examples:
  spanmq cluster token
  spanmq cluster token --valid-for 10m > token
  spanmq start --node-name n2@10.0.0.2 --join 10.0.0.1:5370 --join-token file://token
  spanmq cluster token --list
  spanmq cluster token --revoke 5f3a09c1")]
pub(crate) struct TokenArgs {
    /// How long the token is valid; 0s never expires
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = humantime::parse_duration)]
    valid_for: Duration,
    /// List the valid tokens instead
    #[arg(long)]
    list: bool,
    /// Revoke the token with this ID instead; nodes that have joined with it stay members
    #[arg(long, value_name = "ID")]
    revoke: Option<String>,
    /// Revoke all tokens instead, including unlisted ones
    #[arg(long)]
    revoke_all: bool,
}

/// Prints a new shared secret for a cluster that does not exist yet, or replaces the secret of a
/// running one.
///
/// Nodes that are started with the secret as --join-token authenticate each other with it, so all
/// nodes can use the same flags. The secret never expires and lets any node join: protect it like a
/// private key.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  (umask 077; spanmq cluster secret > cluster-secret)
  spanmq start --join n1:5370,n2:5370,n3:5370 --join-token file://cluster-secret
  spanmq cluster secret --replace --with cluster-secret --yes")]
pub(crate) struct SecretArgs {
    /// Switch the running cluster to a new secret and CA; the old secret and all join tokens become
    /// invalid
    #[arg(long)]
    replace: bool,
    /// File with the new secret [default: generate one and print it]
    #[arg(long, value_name = "FILE", requires = "replace")]
    with: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, requires = "replace")]
    yes: bool,
}

pub(super) fn run_token(args: &TokenArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    if args.revoke.is_some() || args.revoke_all {
        client.delete(
            &args
                .revoke
                .as_ref()
                .map_or_else(|| TOKENS.to_owned(), |id| format!("{TOKENS}/{}", segment(id))),
        )?;
        out::notice(if args.revoke_all {
            "all join tokens are revoked"
        } else {
            "the join token is revoked"
        });
        return Ok(Exit::Ok);
    }
    let answer = match args.list {
        true => client.get(TOKENS)?,
        false => client.post(TOKENS, &json!({ "expires_in": args.valid_for.as_secs() }))?,
    };
    if remote.output != Format::Table {
        return Ok(out::document(&answer, remote.output));
    }
    if args.list {
        return Ok(table(
            &["ID", "EXPIRES"],
            items(&answer).iter().map(|token| cells(token, &["id", "expires_at"])),
        ));
    }
    let [id, until, seed, token] =
        ["id", "expires_at", "seed", "token"].map(|field| cell(&answer[field]));
    // Print only the token to standard output, so that it can be redirected to a file.
    out::notice(format!("token {id} is valid until {until}; join with --join {seed}"));
    Ok(out::print(format!("{token}\n")))
}

pub(super) fn run_secret(args: &SecretArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    if !args.replace {
        return Ok(out::print(format!("{}\n", ClusterSecret::generate().reveal())));
    }
    let given = args.with.as_deref().map(secret_file).transpose()?;
    confirm(
        args.yes,
        "Replace the cluster secret, and revoke all join tokens?",
        "nothing was changed",
    )?;
    let answer = Client::new(remote)?
        .post(SECRET, &json!({ "secret": given.as_ref().map(|it| it.reveal()) }))?;
    match remote.output {
        Format::Table if given.is_some() => Exit::Ok,
        Format::Table => out::print(format!("{}\n", cell(&answer["secret"]))),
        format => out::document(&answer, format),
    };
    let (state, is_done) =
        wait_for(remote, |client| client.get(SECRET), |state: &Value| state["replacing"] == false)?;
    if !is_done {
        let late = Vec::from_iter(items(&state["waiting_for"]).iter().map(cell)).join(", ");
        let what = format!(
            "the replacement is still in progress and the old secret is still valid; waiting \
             for: {late}"
        );
        return Err(Failure::new(Exit::ConditionNotMet, what));
    }
    out::notice(
        "the old secret is no longer valid; give the new one to nodes that start with an empty \
         data folder",
    );
    Ok(Exit::Ok)
}
