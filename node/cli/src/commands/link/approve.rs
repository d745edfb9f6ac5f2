//! `spanmq link approve` at a site.

use std::io::{self, IsTerminal as _};

use serde_json::{Value, json};

use super::ceiling::{command, wishes};
use super::show::shown;
use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out;
use crate::terminal::prompt::confirm;

/// Approves topics that this site's hub asks for beyond the link's ceiling.
///
/// Without flags, it shows the filters and asks. With flags, it approves the directions that they
/// name, and fails unless the hub asks for exactly those filters. They become a part of the ceiling.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link approve hub
  spanmq link approve hub --from-site 'data/#' --from-site 'alarms/#'")]
pub(crate) struct ApproveArgs {
    /// Name of the link to the hub
    name: String,
    /// Topic filter that the hub wants this site to receive; may be repeated
    #[arg(long, value_name = "FILTER")]
    to_site: Vec<String>,
    /// Topic filter that the hub wants this site to send; may be repeated
    #[arg(long, value_name = "FILTER")]
    from_site: Vec<String>,
}

pub(crate) fn run_approve(args: &ApproveArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let path = format!("/cluster/links/link/{}", segment(&args.name));
    let approved = match args.to_site.is_empty() && args.from_site.is_empty() {
        true => ask(&client.get(&path)?, remote)?,
        false => json!({ "to_site": args.to_site, "from_site": args.from_site }),
    };
    let link = client.post(&format!("{path}/approve"), &approved)?;
    out::notice("approved");
    Ok(shown(&link, remote))
}

/// Shows the pending filters, and returns them if the user agrees. There is no `--yes`, because that
/// would approve whatever the hub asks for at that moment.
fn ask(link: &Value, remote: &RemoteArgs) -> Result<Value, Failure> {
    let Some(command) = command(link, remote) else {
        return Err(Failure::new(Exit::Failed, "no edit of the hub is pending"));
    };
    let asked = format!("The hub wants this site to {}.", wishes(&link["pending_edit"]));
    if !io::stdin().is_terminal() {
        return Err(Failure::new(Exit::Usage, format!("{asked} To approve, run: {command}")));
    }
    confirm(false, &format!("{asked} Approve?"), "not approved")?;
    Ok(link["pending_edit"].clone())
}
