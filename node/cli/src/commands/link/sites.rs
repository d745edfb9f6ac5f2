//! `spanmq link invite | sites | revoke` at a hub, and `spanmq link accept` at a site.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use spanmq_link_protocol::line::size;
use spanmq_sites::{Invitation, Terms};

use super::settings::read;
use super::show::shown;
use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::paging;
use crate::api::paging::PagingArgs;
use crate::api::remote::{RemoteArgs, Target};
use crate::link_token::{VARIABLE, from_environment};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{self, cell, cells, items};

/// Invites a site to this hub, and prints the token for `spanmq link accept`.
///
/// Only the site opens connections, so it needs no open port. The token is valid for one site,
/// which may use only the given topics.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link invite plant-17 --topic 'plants/17/#' --server hub.example:8883
  spanmq link invite plant-18 --prefix plants/18/ --from-site 'data/#' --to-site 'orders/#'
  spanmq link invite plant-17 --replace   issues a new token with the same settings")]
pub(crate) struct InviteArgs {
    /// Name of the site
    name: String,
    /// Topic filter for both directions; may be repeated
    #[arg(long = "topic", value_name = "FILTER", required_unless_present_any = ["to_site", "from_site", "replace"])]
    topics: Vec<String>,
    /// Topic filter that the site may receive; may be repeated
    #[arg(long, value_name = "FILTER")]
    to_site: Vec<String>,
    /// Topic filter that the site sends; may be repeated
    #[arg(long, value_name = "FILTER")]
    from_site: Vec<String>,
    /// Prefix of the site's topics at the hub
    #[arg(long, value_name = "TOPIC/")]
    prefix: Option<String>,
    /// The site keeps copies of the retained messages that it may receive
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    sync_retained: Option<bool>,
    /// The site sends only retained messages and messages that have subscribers at the hub
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    on_demand: Option<bool>,
    /// Topic on which the hub retains 1 while the site is connected, and otherwise 0
    #[arg(long, value_name = "TOPIC")]
    state_topic: Option<String>,
    /// HOST:PORT that the site connects to; separate several with commas [default: the addresses of
    /// the members]
    #[arg(long, value_name = "ADDR")]
    server: Option<String>,
    /// How the site verifies the hub: with the CA of the hub's listener (the default), with the CAs
    /// of the site's system, or not at all (no TLS)
    #[arg(long, value_name = "HOW", value_parser = ["listener", "system", "plaintext"])]
    trust: Option<String>,
    /// PEM file with the CA certificates that the site uses to verify the hub
    #[arg(long, value_name = "FILE", conflicts_with = "trust")]
    hub_ca: Option<PathBuf>,
    /// Time within which the site must accept
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = humantime::parse_duration)]
    valid_for: Duration,
    /// Revoke the site's previous token and disconnect it; its queue and other settings are kept
    #[arg(long)]
    replace: bool,
}

/// Links this cluster to the hub that has invited it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link accept TOKEN
  spanmq link accept - < plant-17.token")]
pub(crate) struct AcceptArgs {
    /// The token, or a text that contains it; `-` reads standard input [default: SPANMQ_LINK_TOKEN]
    #[arg(value_name = "TOKEN")]
    invitation: Vec<spanmq_access::Secret>,
    /// Name of the link [default: the hub's cluster name]
    #[arg(long)]
    name: Option<String>,
    /// Only show the contents of the token
    #[arg(long)]
    dry_run: bool,
}

/// Lists the sites of this hub with their connection status and the backlog on each side.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link sites
  spanmq link sites --status disconnected -o json")]
pub(crate) struct SitesArgs {
    /// Only sites with this status
    #[arg(long, value_parser = ["connected", "disconnected", "invited", "expired"])]
    status: Option<String>,
    #[command(flatten)]
    paging: PagingArgs,
}

/// Revokes an invitation: disconnects the site and discards the messages queued for it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link revoke plant-17 --yes")]
pub(crate) struct RevokeArgs {
    /// Name of the site
    name: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run_invite(args: &InviteArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let mut body = json!({
        "name": args.name,
        "prefix": args.prefix,
        "sync_retained": args.sync_retained,
        "server": args.server,
        "trust": args.trust,
        "cacert": args.hub_ca.as_deref().map(read).transpose()?,
        "valid_s": args.valid_for.as_secs(),
        "replace": args.replace,
    });
    // Send these fields only if they are set, because hubs of older releases reject them.
    if let Some(topic) = &args.state_topic {
        body["state_topic"] = json!(topic);
    }
    if let Some(on_demand) = args.on_demand {
        body["on_demand"] = json!(on_demand);
    }
    if [&args.topics, &args.to_site, &args.from_site].iter().any(|filters| !filters.is_empty()) {
        body["to_site"] = json!([&args.topics[..], &args.to_site].concat());
        body["from_site"] = json!([&args.topics[..], &args.from_site].concat());
    }
    let issued = Client::new(remote)?.post("/sites", &body)?;
    if remote.output != Format::Table {
        return Ok(out::document(&issued, remote.output));
    }
    let token = issued["token"].as_str().unwrap_or_default();
    let terms = Invitation::parse(token).map_err(|_| Failure::unexpected("/sites"))?.terms;
    out::notice(format!("{} will connect to {} ({})", args.name, terms.server, security(&terms)));
    if args.server.is_none()
        && ["127.", "localhost", "[::1]"].iter().any(|own| terms.server.starts_with(own))
    {
        out::warning(
            None,
            "that address is reachable only from this machine; invite again with --server and \
             --replace",
        );
    }
    out::notice(format!(
        "run `spanmq link accept TOKEN` at the site before {}; the token cannot be shown again",
        cell(&issued["site"]["expires_at"])
    ));
    Ok(out::print(format!("{token}\n")))
}

fn security(terms: &Terms) -> String {
    match terms.fingerprints() {
        _ if terms.plaintext => "without TLS".to_owned(),
        none if none.is_empty() => "TLS, with the CAs of the site's system".to_owned(),
        fingerprints => format!("TLS, CA fingerprint SHA-256 {}", fingerprints.join(", ")),
    }
}

pub(crate) fn run_accept(args: &AcceptArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let parse = |token: &str| Invitation::parse(token).map(Some).map_err(anyhow::Error::from);
    let invitation =
        match &*String::from_iter(args.invitation.iter().map(spanmq_access::Secret::expose)) {
            _ if args.invitation.is_empty() => from_environment(),
            "-" => parse(&read(Path::new("-"))?),
            text => parse(text),
        };
    let invitation =
        invitation.map_err(|error| Failure::new(Exit::Usage, format!("{error:#}")))?.ok_or_else(
            || Failure::new(Exit::Usage, format!("give the token, or set {VARIABLE}")),
        )?;
    if args.dry_run {
        return Ok(describe(&invitation, remote.output));
    }
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let body = json!({ "token": invitation.reveal(), "name": args.name });
    Ok(shown(&client.post("/cluster/invitation", &body)?, remote))
}

fn describe(Invitation { hub, site, terms, .. }: &Invitation, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(&json!({ "hub": hub, "site": site, "terms": terms }), format);
    }
    let fields = [
        ("hub", hub),
        ("site", site),
        ("server", &terms.server),
        ("security", &security(terms)),
        ("receives", &terms.to_site.join(" ")),
        ("sends", &terms.from_site.join(" ")),
        ("on demand", &if terms.on_demand { "yes".to_owned() } else { String::new() }),
        ("state", &terms.state_topic),
        ("hub prefix", &terms.prefix),
    ];
    let given = fields.into_iter().filter(|(_, value)| !value.is_empty());
    table::fields(given.map(|(name, value)| (name, printable(value))))
}

pub(crate) fn run_sites(args: &SitesArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let query = [("status", args.status.as_deref())];
    let header = [
        "NAME",
        "STATUS",
        "SINCE",
        "QUEUED",
        "ADDRESS",
        "ACCEPT BEFORE",
        "WAITING AT SITE",
        "DROPPED",
        "VOLUME",
        "VERSION",
        "ALARMS",
    ];
    let row = |site: &Value| {
        let mut row =
            cells(site, &["name", "status", "since", "queued", "ip_address", "expires_at"]);
        let health = &site["health"];
        let volume = health["volume_used"].as_u64().zip(health["volume_limit"].as_u64());
        let volume = volume.map(|(used, limit)| format!("{} of {}", size(used), size(limit)));
        let alarms = Vec::from_iter(items(&health["alarms"]).iter().map(cell)).join(",");
        let alarms = Some(alarms).filter(|it| !it.is_empty());
        let more = [
            &site["backlog"]["messages"],
            &health["dropped"],
            &json!(volume),
            &health["version"],
            &json!(alarms),
        ];
        row.extend(more.map(cell));
        row
    };
    paging::list(remote, ("/sites", &query), args.paging, &header, row)
}

pub(crate) fn run_revoke(args: &RevokeArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let question = format!("Revoke site {} and discard its queued messages?", args.name);
    confirm(args.yes, &question, "not revoked")?;
    Client::new(remote)?.delete(&format!("/sites/{}", segment(&args.name)))?;
    out::notice(format!("site {} was revoked", args.name));
    Ok(Exit::Ok)
}
