//! Implements `spanmq link …`.

use serde_json::{Map, Value, json};
use spanmq_config::ClusterName;
use spanmq_link_protocol::config::edit;

use super::apply::run_apply;
use super::backlog::{announce_discard, announce_kept};
use super::both::run_both;
use super::budget::print_traffic;
use super::invitations::{run_invitations, run_renew, run_withdraw};
use super::settings::{from_file, from_flags, settings};
use super::show::{explained, list, shown, status, warned};
use super::sites::{run_accept, run_invite, run_revoke, run_sites};
use super::stuck::run_stuck;
use super::watch::run_watch;
use super::{AddArgs, LinkArgs, LinkCommand, ShowArgs};
use crate::Exit;
use crate::api::client::{Client, segment, wait_for};
use crate::api::remote::{RemoteArgs, Target};
use crate::commands::waiting::run_buffer;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, items};

pub(crate) fn run_link(args: &LinkArgs) -> Result<Exit, Failure> {
    let remote = &args.remote;
    let client = || Client::new(remote);
    let format = remote.output;
    match &args.command {
        LinkCommand::Ls(_) => Ok(list(&client()?.get("/cluster/links")?, format)),
        LinkCommand::Show(show) => run_show(show, remote),
        LinkCommand::Add(add) if !add.both.is_empty() => run_both(add, remote),
        LinkCommand::Watch(watch) => run_watch(watch, remote),
        LinkCommand::Apply(apply) => run_apply(apply, remote),
        LinkCommand::Lift(lift) => super::lift::run_lift(lift, remote),
        LinkCommand::Buffer(buffer) => run_buffer(buffer, &link_path(&buffer.name), remote),
        LinkCommand::Stuck(stuck) => run_stuck(stuck, &link_path(&stuck.name), remote),
        LinkCommand::Invite(invite) => run_invite(invite, remote),
        LinkCommand::Accept(accept) => run_accept(accept, remote),
        LinkCommand::Approve(approve) => super::approve::run_approve(approve, remote),
        LinkCommand::Invitations(invitations) => run_invitations(invitations, remote),
        LinkCommand::Renew(renew) => run_renew(renew, remote),
        LinkCommand::Withdraw(withdraw) => run_withdraw(withdraw, remote),
        LinkCommand::Sites(sites) => run_sites(sites, remote),
        LinkCommand::Rotate(rotate) => super::rotate::run_rotate(rotate, remote),
        LinkCommand::EditSite(edit) => super::sites::run_edit_site(edit, remote),
        LinkCommand::Revoke(revoke) => run_revoke(revoke, remote),
        LinkCommand::Add(add) => run_add(add, remote),
        LinkCommand::Edit(edit) => {
            let mut changes = [from_file(&edit.settings)?, from_flags(&edit.settings)?];
            if changes.iter().all(Map::is_empty) {
                return Err(Failure::new(
                    Exit::Usage,
                    "no changes given; pass at least one setting or --file",
                ));
            }
            changes[1].extend(edit.seen.revision.map(|it| ("revision".to_owned(), json!(it))));
            change_link(remote, &edit.name, &changes.map(Value::Object))
        }
        LinkCommand::Rm(rm) => run_rm(rm, remote),
        LinkCommand::Enable(link) => set_enabled(remote, &link.name, true),
        LinkCommand::Disable(link) => set_enabled(remote, &link.name, false),
        LinkCommand::Pause(link) => act(remote, &link.name, "pause"),
        LinkCommand::Resume(link) => act(remote, &link.name, "resume"),
        LinkCommand::Test(test) => run_test(remote, &test.name),
        LinkCommand::Explain(explain) => {
            let query = [("topic", Some(explain.topic.as_str()))];
            Ok(explained(&client()?.get_query("/cluster/links/explain", &query)?, format))
        }
    }
}

fn act(remote: &RemoteArgs, name: &str, action: &str) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    Ok(shown(&client.post(&format!("{}/{action}", link_path(name)), &json!({}))?, remote))
}

fn run_rm(rm: &super::RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    announce_discard(&client, &rm.name);
    let question = format!("Delete link {} and its buffered messages?", rm.name);
    confirm(rm.yes, &question, "not deleted")?;
    let is_one_sided =
        client.get(&link_path(&rm.name)).is_ok_and(|link| link["protocol"].is_string());
    client.delete_if(&link_path(&rm.name), rm.seen.revision)?;
    let rest = if is_one_sided { "" } else { "; delete it on the other side too" };
    out::notice(format!("link {} was deleted{rest}", rm.name));
    Ok(Exit::Ok)
}

fn run_add(add: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let mut link = settings(&add.settings)?;
    if link.contains_key("send")
        || link.get("protocol").is_some_and(|it| it == "http" || it == "kafka")
    {
        link.entry("topics").or_insert(json!([]));
    }
    if !link.contains_key("topics") || !link.contains_key("server") {
        let what = "a link needs --server HOST:PORT of the other cluster, and --topic FILTER for the \
             topics to receive from it (to receive nothing, put `\"topics\": []` in a file)";
        return Err(Failure::new(Exit::Usage, what));
    }
    link.insert("name".to_owned(), json!(add.name));
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let made = client.post("/cluster/links", &link.into());
    let has_default_name = match &made {
        // Detect the default cluster name through the client ID, which defaults to it. Skip MQTT
        // links, which do not need distinct cluster names.
        Ok(link) => link["clientid"] == ClusterName::DEFAULT && link["protocol"] != "mqtt",
        Err(failure) => {
            add.name.as_deref() == Some(ClusterName::DEFAULT)
                && failure.to_string().contains("the name of this cluster")
        }
    };
    if has_default_name {
        out::notice(ClusterName::DEFAULT_ADVICE);
    }
    Ok(shown(&made?, remote))
}

/// The EMQX-style API path of a link. Unlike `/cluster/links/NAME`, it cannot clash with another
/// endpoint.
fn link_path(name: &str) -> String {
    format!("/cluster/links/link/{}", segment(name))
}

fn change_link(remote: &RemoteArgs, name: &str, changes: &[Value]) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let mut link = client.get(&link_path(name))?;
    for change in changes {
        edit(&mut link, change);
    }
    // Write the link only if its revision is unchanged, so that concurrent changes are not
    // overwritten. If the settings file names a revision, that one is checked instead.
    let path = link_path(name);
    let revision = link["revision"].as_u64().ok_or_else(|| Failure::unexpected(&path))?;
    Ok(shown(&client.put_if(&path, &link, revision)?, remote))
}

fn set_enabled(remote: &RemoteArgs, name: &str, enable: bool) -> Result<Exit, Failure> {
    let printed = change_link(remote, name, &[json!({ "enable": enable })])?;
    if !enable && remote.output == Format::Table {
        announce_kept(&Client::new(remote)?, name);
    }
    Ok(printed)
}

fn run_show(args: &ShowArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    // Use the endpoint that reports the status as one word: running, disconnected, …
    let fetch = |client: &Client| client.get(&format!("/cluster/links/{}", segment(&args.name)));
    let Some(wanted) = args.wait else {
        let client = Client::new(remote)?;
        let link = fetch(&client)?;
        let printed = shown(&link, remote);
        if remote.output == Format::Table
            && let Ok(report) = client.get(&format!("{}/metrics", link_path(&args.name)))
        {
            print_traffic(&report["metrics"]);
        }
        if remote.output == Format::Table && link["retained"] == "off" {
            warn_of_stale_retained(&client, &args.name);
        }
        return Ok(printed);
    };
    let (link, met) = wait_for(remote, fetch, |link| wanted.is_met_by(link))?;
    let printed = shown(&link, remote);
    let what = || format!("link {} is {}", args.name, status(&link));
    if met { Ok(printed) } else { Err(Failure::new(Exit::ConditionNotMet, what())) }
}

/// Warns about retained messages from a link that does not sync them. They are never updated.
fn warn_of_stale_retained(client: &Client, link: &str) {
    let query = [("link", Some(link)), ("limit", Some("10"))];
    let Ok(found) = client.get_query("/retainer/messages", &query) else { return };
    let topics: Vec<_> = items(&found["data"]).iter().map(|row| cell(&row["topic"])).collect();
    if !topics.is_empty() {
        let more = if found["meta"]["hasnext"] == true || topics.len() > 10 { ", …" } else { "" };
        let topics = topics.into_iter().take(10).collect::<Vec<_>>().join(", ");
        out::warning(
            None,
            format!(
                "this cluster has stale retained messages from {link} that are no longer updated \
                 ({topics}{more}); `spanmq retained rm --link {link}` deletes them"
            ),
        );
    }
}

fn run_test(remote: &RemoteArgs, name: &str) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let link = client.get(&link_path(name))?;
    let probe = client.post("/cluster/links/test", &link)?;
    let exit = if probe["ok"] == true { Exit::Ok } else { Exit::ConditionNotMet };
    if remote.output != Format::Table {
        out::document(&probe, remote.output);
        return Ok(exit);
    }
    for step in items(&probe["steps"]) {
        let word = if step["ok"] == true { "ok" } else { "failed" };
        out::print(format!("{:<10} {word} ({} ms)\n", cell(&step["step"]), step["took_ms"]));
    }
    for warning in items(&probe["warnings"]) {
        out::warning(None, warned(warning));
    }
    if exit != Exit::Ok {
        out::error(None, cell(&probe["message"]));
    }
    Ok(exit)
}
