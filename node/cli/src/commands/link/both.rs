//! Implements `spanmq link add --both`: creates a link and its counterpart on two clusters.

use serde_json::{Map, Value, json};
use spanmq_api_model::MqttAddresses;
use spanmq_config::ClusterName;
use spanmq_link_protocol::config::{ParseContext, parse_create};

use super::settings::settings;
use super::{AddArgs, Settings};
use crate::Exit;
use crate::api::client::{Client, is_loopback, segment};
use crate::api::contexts::Contexts;
use crate::api::remote::RemoteArgs;
use crate::terminal::advice::command;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::cell;

/// One of the two clusters, with the link to create on it.
struct Side {
    context: String,
    client: Client,
    cluster: String,
    addresses: MqttAddresses,
    link: Map<String, Value>,
}

pub(crate) fn run_both(args: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let contexts = Contexts::load()?;
    let open = |context: &String, link| -> Result<Side, Failure> {
        let at = |failure: Failure| failure.while_doing(format!("context {context}"));
        let client = Client::for_links(&contexts.target(context)?, remote).map_err(at)?;
        let answer = client.get("/cluster").map_err(at)?;
        let cluster = answer["name"].as_str().ok_or_else(|| Failure::unexpected("/cluster"))?;
        let addresses = serde_json::from_value(answer["mqtt_addresses"].clone())
            .map_err(|_| Failure::unexpected("/cluster"))?;
        Ok(Side { context: context.clone(), client, cluster: cluster.to_owned(), addresses, link })
    };
    let [a, b] = args.both.as_slice() else {
        return Err(Failure::new(Exit::Usage, "--both needs two contexts"));
    };
    let [forward, back] = halves(args)?;
    let (mut a, mut b) = (open(a, forward)?, open(b, back)?);
    if a.cluster == b.cluster {
        if a.cluster == ClusterName::DEFAULT {
            out::notice(ClusterName::DEFAULT_ADVICE);
        }
        let what = format!(
            "both contexts point to a cluster named {:?}; a link needs two different clusters",
            a.cluster
        );
        return Err(Failure::new(Exit::Usage, what));
    }
    set_remote(&mut a, &b, "--server")?;
    set_remote(&mut b, &a, "--server-back")?;
    for side in [&a, &b] {
        ensure_link_is_new(side)?;
    }
    let first = create(&a)?;
    let second = match create(&b) {
        Ok(second) => second,
        Err(failure) => return Err(undo(&a, &first, failure)),
    };
    for (side, other) in [(&a, &b), (&b, &a)] {
        offer_all_addresses(side, other);
        warn_if_weaker(side, other);
    }
    if remote.output != Format::Table {
        let both = json!({ &a.context: first, &b.context: second });
        return Ok(out::document(&both, remote.output));
    }
    for side in [&a, &b] {
        let (name, server) = (cell(&side.link["name"]), cell(&side.link["server"]));
        out::print(format!("{}: link {name} to {server} was created\n", side.context));
    }
    let look = command(&["link", "show", &b.cluster, "--context", &a.context, "--wait", "running"]);
    out::notice(format!("`{look}` waits until the link is running"));
    Ok(Exit::Ok)
}

/// The settings of the link and of its counterpart.
fn halves(args: &AddArgs) -> Result<[Map<String, Value>; 2], Failure> {
    let Settings { file, password_file, .. } = &args.settings;
    let files = [file, password_file, &args.file_back, &args.password_file_back];
    if files.into_iter().flatten().filter(|path| path.as_os_str() == "-").count() > 1 {
        return Err(Failure::new(Exit::Usage, "only one flag can read standard input; use a file"));
    }
    let mut forward = settings(&args.settings)?;
    if forward.get("protocol").is_some_and(|protocol| protocol != "link") {
        return Err(Failure::new(
            Exit::Usage,
            "only a cluster link has a counterpart; leave out --both",
        ));
    }
    let mut back = back(args, &forward)?;
    share_region(&mut forward, &mut back);
    Ok([forward, back])
}

/// Gives the counterpart the same `region`, unless it has its own. `region` and `send` need an
/// `inbound` rule, which defaults to the user name of the other half.
fn share_region(forward: &mut Map<String, Value>, back: &mut Map<String, Value>) {
    if let Some(region) = forward.get("region") {
        back.entry("region").or_insert_with(|| region.clone());
    }
    let bind = |half: &mut Map<String, Value>, other: &Map<String, Value>| {
        let is_needed = half.contains_key("region") || half.contains_key("send");
        if let Some(username) = other.get("username").filter(|_| is_needed) {
            half.entry("inbound").or_insert_with(|| json!({ "username": username }));
        }
    };
    bind(forward, back);
    bind(back, forward);
}

/// The counterpart's settings. Without `--file-back`, topics and retained mode default to those of
/// the first link.
fn back(args: &AddArgs, forward: &Map<String, Value>) -> Result<Map<String, Value>, Failure> {
    let mut topics = args.topics_back.clone();
    if topics.is_empty() && args.file_back.is_none() {
        topics.clone_from(&args.settings.topics);
    }
    let back = settings(&Settings {
        tls: args.tls_back.then_some(true),
        send: args.send_back.clone(),
        cacertfile: args.cacertfile_back.clone(),
        certfile: args.certfile_back.clone(),
        keyfile: args.keyfile_back.clone(),
        username: args.username_back.clone(),
        password_file: args.password_file_back.clone(),

        server: args.server_back.clone(),
        topics,
        file: args.file_back.clone(),
        retained: args.settings.retained.clone().filter(|_| args.file_back.is_none()),
        allow_trace: args.settings.allow_trace.filter(|_| args.file_back.is_none()),
        ..Settings::default()
    })?;
    let is_explicit = args.server_back.is_some() || args.file_back.is_some();
    if uses_tls(forward) && !uses_tls(&back) && !is_explicit {
        let what = "the counterpart does not inherit TLS; give its settings with --tls-back, \
                    --cacertfile-back or --file-back, or an address without TLS with --server-back";
        return Err(Failure::new(Exit::Usage, what));
    }
    Ok(back)
}

/// Warns if the link of `side` lacks the TLS or the login that its counterpart has.
fn warn_if_weaker(side: &Side, other: &Side) {
    let (mut lacks, mut edit) = (vec![], vec!["link", "edit", &other.cluster]);
    edit.extend(["--context", &side.context]);
    if uses_tls(&other.link) && !uses_tls(&side.link) {
        lacks.push("TLS");
        edit.extend(["--server", "ADDR", "--cacertfile", "FILE"]);
    }
    if logs_in(&other.link) && !logs_in(&side.link) {
        lacks.push("a login");
        edit.extend(["--username", "NAME", "--password-file", "FILE"]);
    }
    if !lacks.is_empty() {
        let (context, name, lacks) = (&side.context, &other.cluster, lacks.join(" or "));
        let what =
            format!("{context}: link {name} connects without {lacks}, unlike its counterpart");
        out::warning(None, format!("{what}; change that with `{}`", command(&edit)));
    }
}

fn logs_in(link: &Map<String, Value>) -> bool {
    let certificate = link.get("ssl").filter(|_| uses_tls(link)).map(|ssl| &ssl["certfile"]);
    let given = [link.get("username"), link.get("password"), certificate];
    given.into_iter().flatten().filter_map(Value::as_str).any(|text| !text.is_empty())
}

fn uses_tls(link: &Map<String, Value>) -> bool {
    // Ask the parser, because other settings can imply TLS. The server may not be known yet.
    let server = link.get("server").cloned().unwrap_or(json!("host"));
    let body = json!({ "name": "remote", "server": server, "topics": [], "ssl": link.get("ssl") });
    parse_create(&body, ParseContext { local_cluster: "" }).is_ok_and(|it| it.ssl.enable)
}

/// The MQTT addresses of the members of `to`: TLS or plain, whichever the link of `from` uses.
fn members<'a>(from: &Side, to: &'a Side) -> &'a [String] {
    if uses_tls(&from.link) { &to.addresses.tls } else { &to.addresses.tcp }
}

/// Names the link of `from` after the cluster `to`. Its server defaults to all members of `to`.
fn set_remote(from: &mut Side, to: &Side, flag: &str) -> Result<(), Failure> {
    from.link.insert("name".to_owned(), json!(to.cluster));
    if from.link.contains_key("server") {
        return Ok(());
    }
    let members = members(from, to);
    let is_one_machine = from.client.is_local() && to.client.is_local();
    if members.is_empty() || (!is_one_machine && members.iter().any(|it| is_loopback(it))) {
        let what = format!(
            "{} announces no addresses that {} can connect to; list all its nodes with {flag}",
            to.cluster, from.cluster
        );
        return Err(Failure::new(Exit::Usage, what));
    }
    from.link.insert("server".to_owned(), json!(members.join(",")));
    Ok(())
}

/// Warns if the link connects to only one of the remote's several members. An address that is not a
/// member's causes no warning, because it may be a load balancer.
fn offer_all_addresses(from: &Side, to: &Side) {
    let members = members(from, to);
    if members.len() > 1 && members.iter().any(|member| from.link["server"] == *member) {
        let (name, all) = (&to.cluster, members.join(","));
        let edit = command(&["link", "edit", name, "--context", &from.context, "--server", &all]);
        out::warning(None, format!("link {name} depends on one node; `{edit}` adds the others"));
    }
}

/// Fails if the link already exists. Both sides are checked before either link is created.
fn ensure_link_is_new(side: &Side) -> Result<(), Failure> {
    let name = side.link["name"].as_str().unwrap_or_default();
    match side.client.get(&format!("/cluster/links/link/{}", segment(name))) {
        Err(failure) if failure.exit == Exit::NotFound => Ok(()),
        Err(failure) => Err(failure.while_doing(format!("context {}", side.context))),
        Ok(_) => {
            let edit = command(&["link", "edit", name, "--context", &side.context]);
            let what = format!(
                "context {}: link {name} already exists; nothing was changed. To change it, see \
                 `{edit} --help`",
                side.context
            );
            Err(Failure::new(Exit::Failed, what))
        }
    }
}

fn create(side: &Side) -> Result<Value, Failure> {
    let made = side.client.post("/cluster/links", &side.link.clone().into());
    made.map_err(|failure| failure.while_doing(format!("context {}", side.context)))
}

/// Deletes the first link after creating the second has failed. If that fails too, the error says
/// how to clean up.
fn undo(first: &Side, made: &Value, failure: Failure) -> Failure {
    let name = made["name"].as_str().unwrap_or_default();
    let path = format!("/cluster/links/link/{}", segment(name));
    let deleted = first.client.delete_if(&path, made["revision"].as_u64().unwrap_or(0));
    match deleted {
        Ok(_) => failure.while_doing("nothing was changed"),
        Err(_) => {
            let rm = command(&["link", "rm", name, "--context", &first.context, "--yes"]);
            failure.while_doing(format!(
                "link {name} of context {} was created without its counterpart; remove it with \
                 `{rm}`",
                first.context
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_halves_get_the_region_and_each_others_login() {
        let region = json!({ "clients": ["truck-"] });
        let halves = [json!({ "username": "us", "region": region }), json!({ "username": "eu" })];
        let [mut forward, mut back] = halves.map(|it| it.as_object().cloned().unwrap());
        share_region(&mut forward, &mut back);
        assert_eq!(back["region"], region);
        assert_eq!([&forward["inbound"]["username"], &back["inbound"]["username"]], ["eu", "us"]);
    }
}
