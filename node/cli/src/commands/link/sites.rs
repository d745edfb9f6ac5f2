//! `spanmq link invite | sites | edit-site | revoke` at a hub, and `spanmq link accept` at a site. `invite`
//! and `accept` also link two clusters.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use spanmq_link_protocol::config::merge;
use spanmq_link_protocol::line::size;
use spanmq_sites::{Invitation, Terms};

use super::ceiling::wishes;
use super::region::{RegionArgs, selected};
use super::settings::read;
use super::show::{shown, warned};
use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::paging;
use crate::api::paging::PagingArgs;
use crate::api::remote::{RemoteArgs, Target};
use crate::api::revision::RevisionArgs;
use crate::link_token::{VARIABLE, from_environment};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{self, cell, cells, items};

/// Invites a site or another cluster, and prints the token for `spanmq link accept`.
///
/// Only a site opens connections, so it needs no open port. The token is valid for one site, which
/// may use only the given topics. With --cluster, accepting the token creates both halves of a
/// cluster link, each with its login and TLS.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link invite plant-17 --topic 'plants/17/#' --server hub.example:8883
  spanmq link invite plant-18 --prefix plants/18/ --from-site 'data/#' --to-site 'orders/#'
  spanmq link invite plant-19 --from-site 'data/line1/#' --ceiling-from-site 'data/#'
  spanmq link invite plant-17 --replace   issues a new token with the same settings
  spanmq link invite eu-west --cluster --topic 'fleet/#' --server us.example:8883
  spanmq link invite eu-west --cluster --topic 'fleet/#' --region-clients truck- --logins-from us-east")]
pub(crate) struct InviteArgs {
    /// Name of the site, or the cluster.name of the other cluster
    name: String,
    /// Invite a cluster to a cluster link, instead of a site
    #[arg(long, conflicts_with_all = ["to_site", "from_site", "max_age", "prefix", "on_demand", "state_topic", "ceiling", "ceiling_to_site", "ceiling_from_site"])]
    cluster: bool,
    /// Topic filter for both directions; may be repeated
    #[arg(long = "topic", value_name = "FILTER", required_unless_present_any = ["to_site", "from_site", "replace"])]
    topics: Vec<String>,
    /// Topic filter that the other cluster receives instead of --topic; may be repeated
    #[arg(long = "topic-back", value_name = "FILTER", requires = "cluster")]
    topics_back: Vec<String>,
    #[command(flatten)]
    terms: TermsArgs,
    /// Topic filter that later edits may use in both directions without the site's approval; may be
    /// repeated
    #[arg(long, value_name = "FILTER")]
    ceiling: Vec<String>,
    /// Like --ceiling, only for what the site receives
    #[arg(long, value_name = "FILTER")]
    ceiling_to_site: Vec<String>,
    /// Like --ceiling, only for what the site sends
    #[arg(long, value_name = "FILTER")]
    ceiling_from_site: Vec<String>,
    /// Prefix of the site's topics at the hub
    #[arg(long, value_name = "TOPIC/")]
    prefix: Option<String>,
    /// The site keeps copies of all retained messages that it may receive, also without subscribers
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
    #[arg(long, visible_alias = "ca", value_name = "FILE", conflicts_with = "trust")]
    hub_ca: Option<PathBuf>,
    /// Time within which the site must accept
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = humantime::parse_duration)]
    valid_for: Duration,
    /// Revoke the site's previous token and disconnect it; its queue and other settings are kept
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    seen: RevisionArgs,
    #[command(flatten)]
    region: RegionArgs,
}

/// The terms of a site that can change after its invitation.
#[derive(Debug, clap::Args)]
struct TermsArgs {
    /// Topic filter that the site may receive; may be repeated
    #[arg(long, value_name = "FILTER")]
    to_site: Vec<String>,
    /// Topic filter that the site sends; may be repeated
    #[arg(long, value_name = "FILTER")]
    from_site: Vec<String>,
    /// Age at which a message for the site expires, unless it is retained; 0s for never
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,
    /// The other side may continue its traces here. In an invitation, also the reverse
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_trace: Option<bool>,
}

impl TermsArgs {
    /// Sets the fields whose flags are given. The others keep their values.
    fn add_limits(&self, body: &mut Value) {
        if let Some(age) = self.max_age {
            // Round up, because 0 means never.
            body["max_age_s"] =
                json!(u32::try_from(age.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX));
        }
        if let Some(allow_trace) = self.allow_trace {
            body["allow_trace"] = json!(allow_trace);
        }
    }
}

/// Changes the topics or limits of a site, which keeps its login and its queue.
///
/// The filters of a direction replace its former ones. The site reconnects and then uses them,
/// within any limits that it has set itself. A direction that goes beyond the site's ceiling keeps
/// its former filters until the site's operator runs `spanmq link approve LINK`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link edit-site plant-17 --from-site 'data/#' --from-site 'alarms/#'
  spanmq link edit-site plant-17 --max-age 10m")]
pub(crate) struct EditSiteArgs {
    /// Name of the site
    name: String,
    /// Topic filter for both directions; may be repeated
    #[arg(long = "topic", value_name = "FILTER")]
    topics: Vec<String>,
    #[command(flatten)]
    terms: TermsArgs,
    #[command(flatten)]
    seen: RevisionArgs,
}

/// Links this cluster to the hub or cluster that has invited it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link accept TOKEN
  spanmq link accept - < plant-17.token
  spanmq link accept - --server eu.example:8883 < eu-west.token   for a cluster link")]
pub(crate) struct AcceptArgs {
    /// The token, or a text that contains it; `-` reads standard input [default: SPANMQ_LINK_TOKEN]
    #[arg(value_name = "TOKEN")]
    invitation: Vec<spanmq_access::Secret>,
    /// Name of a site's link [default: the hub's cluster name]
    #[arg(long)]
    name: Option<String>,
    /// For a cluster link: HOST:PORT at which the other cluster reaches this one; separate several
    /// with commas [default: the addresses of the members]
    #[arg(long, value_name = "ADDR")]
    server: Option<String>,
    /// For a cluster link: how the other cluster verifies this one, as with `link invite`
    #[arg(long, value_name = "HOW", value_parser = ["listener", "system", "plaintext"])]
    trust: Option<String>,
    /// For a cluster link: PEM file with the CA certificates that verify this cluster
    #[arg(long, value_name = "FILE", conflicts_with = "trust")]
    ca: Option<PathBuf>,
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
    #[command(flatten)]
    seen: RevisionArgs,
}

pub(crate) fn run_invite(args: &InviteArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let mut body = json!({
        "name": args.name,
        "sync_retained": args.sync_retained,
        "server": args.server,
        "trust": args.trust,
        "cacert": args.hub_ca.as_deref().map(read).transpose()?,
        "valid_s": args.valid_for.as_secs(),
        "replace": args.replace,
    });
    // Send these fields only if they are set, because an invitation for a cluster has neither.
    if let Some(topic) = &args.state_topic {
        body["state_topic"] = json!(topic);
    }
    if let Some(on_demand) = args.on_demand {
        body["on_demand"] = json!(on_demand);
    }
    if let Some(region) = args.region.settings() {
        if !args.cluster {
            let what = "--region-clients and --logins-from are for cluster links; add --cluster";
            return Err(Failure::new(Exit::Usage, what));
        }
        body["region"] = region;
    }
    args.terms.add_limits(&mut body);
    let TermsArgs { to_site, from_site, .. } = &args.terms;
    if args.cluster {
        body["topics"] = json!(Some(&args.topics).filter(|it| !it.is_empty()));
        body["topics_back"] = json!(Some(&args.topics_back).filter(|it| !it.is_empty()));
    } else {
        body["prefix"] = json!(args.prefix);
        let topics = both_directions(&args.topics, to_site, from_site);
        // New topics end the former ceiling, so that a narrower token does not keep a wide one.
        let emptied = (args.replace && topics.is_some()).then(|| json!({}));
        let ceiling =
            both_directions(&args.ceiling, &args.ceiling_to_site, &args.ceiling_from_site);
        ceiling.or(emptied).into_iter().for_each(|it| body["ceiling"] = it);
        topics.iter().for_each(|it| merge(&mut body, it));
    }
    let path = if args.cluster { "/cluster/invitations" } else { "/sites" };
    let issued = Client::new(remote)?.post_if(path, &body, args.seen.revision)?;
    if remote.output != Format::Table {
        return Ok(out::document(&issued, remote.output));
    }
    print_token(args, &issued, path)
}

/// The fields `to_site` and `from_site`, if any of their flags is given.
fn both_directions(both: &[String], to_site: &[String], from_site: &[String]) -> Option<Value> {
    let is_given = [both, to_site, from_site].iter().any(|filters| !filters.is_empty());
    let [to_site, from_site] = [to_site, from_site].map(|own| [both, own].concat());
    is_given.then(|| json!({ "to_site": to_site, "from_site": from_site }))
}

fn print_token(args: &InviteArgs, issued: &Value, path: &str) -> Result<Exit, Failure> {
    let token = issued["token"].as_str().unwrap_or_default();
    let terms = Invitation::parse(token).map_err(|_| Failure::unexpected(path))?.terms;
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
    let (place, record) =
        if args.cluster { (&*args.name, issued) } else { ("the site", &issued["site"]) };
    out::notice(format!(
        "run `spanmq link accept TOKEN` at {place} before {}; the token cannot be shown again",
        cell(&record["expires_at"])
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
    let mut body = json!({ "token": invitation.reveal(), "name": args.name });
    let cacert = args.ca.as_deref().map(read).transpose()?;
    for (field, value) in [("server", &args.server), ("trust", &args.trust), ("cacert", &cacert)] {
        value.iter().for_each(|value| body[field] = json!(value));
    }
    Ok(shown(&client.post("/cluster/invitation", &body)?, remote))
}

fn describe(Invitation { hub, site, terms, .. }: &Invitation, format: Format) -> Exit {
    let ceiling = json!(terms.full_ceiling());
    if format != Format::Table {
        let document = json!({ "hub": hub, "site": site, "terms": terms, "ceiling": ceiling });
        return out::document(&document, format);
    }
    let fields = [
        (if terms.is_cluster { "from" } else { "hub" }, hub),
        (if terms.is_cluster { "for" } else { "site" }, site),
        ("server", &terms.server),
        ("security", &security(terms)),
        ("receives", &terms.to_site.join(" ")),
        ("sends", &terms.from_site.join(" ")),
        ("ceiling", &wishes(&ceiling)),
        ("on demand", &if terms.on_demand { "yes".to_owned() } else { String::new() }),
        ("traces", &if terms.allow_trace { "allowed".to_owned() } else { String::new() }),
        ("region clients", &selected(terms.region.clients.iter().map(String::as_str))),
        ("logins from", &terms.region.logins_from.clone().unwrap_or_default()),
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
        if site["edit_pending"] == true {
            row[1] += ", edit pending";
        }
        if !items(&site["awaits_approval"]).is_empty() {
            row[1] += ", awaits approval";
        }
        if site["rotation_pending"] == true {
            row[1] += ", rotation pending";
        }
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

pub(crate) fn run_edit_site(args: &EditSiteArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let mut body = json!({});
    args.terms.add_limits(&mut body);
    for (field, own) in [("to_site", &args.terms.to_site), ("from_site", &args.terms.from_site)] {
        let filters = [&args.topics[..], own].concat();
        if !filters.is_empty() {
            body[field] = json!(filters);
        }
    }
    if body == json!({}) {
        return Err(Failure::new(Exit::Usage, "no changes given; pass at least one setting"));
    }
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let site =
        client.put_if(&format!("/sites/{}", segment(&args.name)), &body, args.seen.revision)?;
    let warnings = items(&site["warnings"]);
    warnings.iter().for_each(|warning| out::warning(None, warned(warning)));
    if remote.output != Format::Table {
        return Ok(out::document(&site, remote.output));
    }
    if site["edit_pending"] == true && warnings.is_empty() {
        out::notice(
            "the site uses its new topics once it has reconnected; see `spanmq link sites`",
        );
    }
    let filters = |field: &str| Vec::from_iter(items(&site[field]).iter().map(cell)).join(" ");
    let age =
        site["max_age_s"].as_u64().map(|it| humantime::format_duration(Duration::from_secs(it)));
    let more = [("in force", "in_force"), ("ceiling", "ceiling")].into_iter();
    let more = more.filter_map(|(name, field)| Some((name, wishes(site.get(field)?))));
    let fields = [
        ("site", cell(&site["name"])),
        ("receives", filters("to_site")),
        ("sends", filters("from_site")),
        ("max age", age.map_or_else(|| "none".to_owned(), |it| it.to_string())),
        ("traces", if site["allow_trace"] == true { "allowed" } else { "not allowed" }.to_owned()),
    ];
    Ok(table::fields(fields.into_iter().chain(more)))
}

pub(crate) fn run_revoke(args: &RevokeArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let question = format!("Revoke site {} and discard its queued messages?", args.name);
    confirm(args.yes, &question, "not revoked")?;
    Client::new(remote)?
        .delete_if(&format!("/sites/{}", segment(&args.name)), args.seen.revision)?;
    out::notice(format!("site {} was revoked", args.name));
    Ok(Exit::Ok)
}
