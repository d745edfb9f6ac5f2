//! Carries out `spanmq link add --both`: a link and its counterpart on two clusters.

use serde_json::{Map, Value, json};
use spanmq_config::ClusterName;

use super::settings::settings;
use super::{AddArgs, Settings};
use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::contexts::Contexts;
use crate::api::remote::RemoteArgs;
use crate::terminal::advice::command;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::cell;

/// One of the two clusters, with the link that it gets.
struct Side {
    context: String,
    client: Client,
    cluster: String,
    link: Map<String, Value>,
}

pub(crate) fn run_both(args: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let contexts = Contexts::load()?;
    let open = |context: &String, link| -> Result<Side, Failure> {
        let at = |failure: Failure| failure.while_doing(format!("context {context}"));
        let client = Client::for_links(&contexts.target(context)?, remote).map_err(at)?;
        let answer = client.get("/cluster").map_err(at)?;
        let cluster = answer["name"].as_str().ok_or_else(|| Failure::unexpected("/cluster"))?;
        Ok(Side { context: context.clone(), client, cluster: cluster.to_owned(), link })
    };
    let [a, b] = args.both.as_slice() else {
        return Err(Failure::new(Exit::Usage, "--both needs two contexts"));
    };
    let there = settings(&args.settings)?;
    if there.get("protocol").is_some_and(|protocol| protocol == "mqtt") {
        return Err(Failure::new(Exit::Usage, "an MQTT link has no counterpart; leave out --both"));
    }
    let back = back(args)?;
    let (mut a, mut b) = (open(a, there)?, open(b, back)?);
    if a.cluster == b.cluster {
        if a.cluster == ClusterName::DEFAULT {
            out::notice(ClusterName::DEFAULT_ADVICE);
        }
        let what =
            format!("both contexts are the cluster {:?}; a link leads to another one", a.cluster);
        return Err(Failure::new(Exit::Usage, what));
    }
    a.link.insert("name".to_owned(), json!(b.cluster));
    b.link.insert("name".to_owned(), json!(a.cluster));
    for side in [&a, &b] {
        free(side)?;
    }
    let first = create(&a)?;
    let second = match create(&b) {
        Ok(second) => second,
        Err(failure) => return Err(undo(&a, &first, failure)),
    };
    if remote.output != Format::Table {
        let both = json!({ &a.context: first, &b.context: second });
        return Ok(out::document(&both, remote.output));
    }
    for side in [&a, &b] {
        let (name, server) = (cell(&side.link["name"]), cell(&side.link["server"]));
        out::print(format!("{}: link {name} to {server} is there\n", side.context));
    }
    let look = command(&["link", "show", &b.cluster, "--context", &a.context, "--wait", "running"]);
    out::notice(format!("`{look}` waits until it runs"));
    Ok(Exit::Ok)
}

/// The counterpart: what is not said of it is as on this side.
fn back(args: &AddArgs) -> Result<Map<String, Value>, Failure> {
    let server = args.server_back.as_ref().filter(|_| args.settings.server.is_some());
    if server.is_none() && (args.file_back.is_none() || args.settings.file.is_none()) {
        let what = "--both needs --server (the second cluster, as the first one dials it) and \
                    --server-back (the first cluster, as the second one dials it)";
        return Err(Failure::new(Exit::Usage, what));
    }
    let mut topics = args.topics_back.clone();
    if topics.is_empty() && args.file_back.is_none() {
        topics.clone_from(&args.settings.topics);
    }
    settings(&super::Settings {
        server: args.server_back.clone(),
        topics,
        file: args.file_back.clone(),
        retained: args.settings.retained.clone().filter(|_| args.file_back.is_none()),
        ..Settings::default()
    })
}

/// Nothing is begun where one of them exists already.
fn free(side: &Side) -> Result<(), Failure> {
    let name = side.link["name"].as_str().unwrap_or_default();
    match side.client.get(&format!("/cluster/links/link/{}", segment(name))) {
        Err(failure) if failure.exit == Exit::NotFound => Ok(()),
        Err(failure) => Err(failure.while_doing(format!("context {}", side.context))),
        Ok(_) => {
            let edit = command(&["link", "edit", name, "--context", &side.context]);
            let what = format!(
                "context {}: link {name} exists already; nothing was changed. `{edit} --help` tells how to \
                 change it",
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

/// Takes the first link back; where that fails too, says what is left to do.
fn undo(first: &Side, made: &Value, failure: Failure) -> Failure {
    let name = made["name"].as_str().unwrap_or_default();
    let path = format!("/cluster/links/link/{}", segment(name));
    let gone = first.client.delete_if(&path, made["revision"].as_u64().unwrap_or(0));
    match gone {
        Ok(_) => failure.while_doing("nothing was changed"),
        Err(_) => {
            let rm = command(&["link", "rm", name, "--context", &first.context, "--yes"]);
            failure.while_doing(format!(
                "link {name} of context {} is there without its counterpart, remove it with `{rm}`",
                first.context
            ))
        }
    }
}
