//! `spanmq acl ls | set | rm` for the rules of one user, one client ID or all clients.

use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use spanmq_access::RuleOwner;

use super::SetArgs;
use crate::Exit;
use crate::api::client::{Client, segment, with_exact};
use crate::api::paging::{PagingArgs, list_rows};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, items, table};

const PATH: &str = "/authorization/sources/built_in_database/rules";
const FIELDS: [&str; 3] = ["permission", "action", "topic"];
const HEADER: [&str; 5] = ["RULE", "PERMISSION", "ACTION", "TOPIC", "CONDITIONS"];

/// Selects a rule set of the built-in database.
#[derive(Debug, clap::Args)]
pub(crate) struct OwnerArgs {
    /// The rule set of this user
    #[arg(long, value_name = "NAME", group = "owner", value_parser = NonEmptyStringValueParser::new())]
    pub username: Option<String>,
    /// The rule set of this client ID
    #[arg(long, value_name = "CLIENT_ID", group = "owner", value_parser = NonEmptyStringValueParser::new())]
    pub client: Option<String>,
    /// The rule set for all clients, which follows those of the client ID and the user
    #[arg(long, group = "owner")]
    pub everyone: bool,
}

impl OwnerArgs {
    pub(super) fn get(&self) -> Option<RuleOwner<'_>> {
        let user = self.username.as_deref().map(RuleOwner::User);
        user.or(self.client.as_deref().map(RuleOwner::Client))
            .or(self.everyone.then_some(RuleOwner::All))
    }
}

pub(super) fn describe(owner: RuleOwner<'_>) -> String {
    match owner {
        RuleOwner::User(name) => format!("user {name:?}"),
        RuleOwner::Client(id) => format!("client ID {id:?}"),
        RuleOwner::All => "the set for all clients".to_owned(),
    }
}

fn path(owner: RuleOwner<'_>) -> String {
    match owner {
        RuleOwner::User(name) => format!("{PATH}/users/{}", segment(name)),
        RuleOwner::Client(id) => format!("{PATH}/clients/{}", segment(id)),
        RuleOwner::All => format!("{PATH}/all"),
    }
}

fn rows(set: &Value) -> impl Iterator<Item = Vec<String>> {
    (1..).zip(items(&set["rules"])).map(|(number, rule): (u32, _)| {
        let narrows = |(name, value): &(&String, &Value)| match name.as_str() {
            "qos" => **value != json!([0, 1, 2]),
            "retain" => *value != "all",
            name => !FIELDS.contains(&name),
        };
        let conditions = rule.as_object().into_iter().flatten().filter(narrows);
        let conditions = Vec::from_iter(conditions.map(|(name, value)| format!("{name}={value}")));
        [vec![number.to_string()], cells(rule, &FIELDS), vec![printable(&conditions.join(" "))]]
            .concat()
    })
}

pub(super) fn list(
    of_users: bool,
    paging: PagingArgs,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    let (part, field, title) =
        if of_users { ("users", "username", "USER") } else { ("clients", "clientid", "CLIENT ID") };
    let header = [&[title][..], &HEADER].concat();
    list_rows(remote, (&format!("{PATH}/{part}"), &[]), paging, &header, |set| {
        rows(set).map(|row| [vec![cell(&set[field])], row].concat()).collect()
    })
}

pub(super) fn show(owner: RuleOwner<'_>, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let set = Client::new(remote)?.get_query(&path(owner), &[("warnings", Some("true"))])?;
    let printed = match remote.output {
        Format::Table => table(&HEADER, rows(&set)),
        format => out::document(&set, format),
    };
    if let Some(source) = set.get("copied_from").filter(|_| remote.output == Format::Table) {
        out::notice(format!("these rules are copied from {}; change them there", cell(source)));
    }
    items(&set["warnings"]).iter().for_each(|warning| out::warning(None, cell(warning)));
    Ok(printed)
}

/// Replaces a set by a list of rules, or by the rules in the JSON output of [`show`].
pub(super) fn set(
    owner: RuleOwner<'_>,
    args: &SetArgs,
    text: &str,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    let (file, seen) = (&args.file, args.seen.revision);
    let given: Value = serde_json::from_str(text).map_err(|error| {
        let example = json!([{ "permission": "allow", "action": "all", "topic": "a/#" }]);
        Failure::new(
            Exit::Failed,
            format!("{}: {error}; a rule set is JSON, such as {example}", file.display()),
        )
    })?;
    let (client, body) =
        (Client::new(remote)?, json!({ "rules": given.get("rules").unwrap_or(&given) }));
    match owner {
        RuleOwner::All => client.post_if(&path(owner), &body, seen)?,
        _ => client.put_if(&with_exact(&path(owner), args.exact), &body, seen)?,
    };
    show(owner, remote)
}

pub(super) fn remove(
    owner: RuleOwner<'_>,
    yes: bool,
    seen: Option<u64>,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    confirm(yes, &format!("Remove the rules of {}?", describe(owner)), "nothing was changed")?;
    Client::new(remote)?.delete_if(&path(owner), seen)?;
    out::notice(format!("the rules of {} were removed", describe(owner)));
    Ok(Exit::Ok)
}
