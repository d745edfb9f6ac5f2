//! `spanmq doctor --bundle`: saves the archive that a node builds about its cluster.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use flate2::read::GzDecoder;
use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::save::Destination;
use crate::terminal::table::{cell, items};

const PATH: &str = "/support_bundle";

pub(super) fn run(file: Option<&Path>, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let default = PathBuf::from(format!("spanmq-bundle-{}.tar.gz", now.replace(['-', ':'], "")));
    let path = file.unwrap_or(&default);
    let destination = Destination::create(path)?;
    // The longer timeout lets the node wait for members that do not answer.
    let client = Client::for_links(&Target::of(remote)?, remote)?;
    let archive = client.download(PATH)?;
    let mut summary = summary(&archive).ok_or_else(|| Failure::unexpected(PATH))?;
    let is_stdout = destination.is_stdout();
    destination.write(&archive)?;
    for node in items(&summary["incomplete"]) {
        out::warning(None, format!("node {} has answered only in part", cell(node)));
    }
    out::notice(
        "the archive has no secrets and no payloads, but names addresses, client IDs and topics",
    );
    summary["file"] = json!(path.to_string_lossy());
    Ok(match remote.output {
        _ if is_stdout => Exit::Ok,
        Format::Table => out::print(format!("{}\n", path.display())),
        format => out::document(&summary, format),
    })
}

fn summary(archive: &[u8]) -> Option<Value> {
    let mut archive = tar::Archive::new(GzDecoder::new(archive));
    let mut entries = archive.entries().ok()?.map_while(Result::ok);
    let entry = entries.find(|it| it.path().is_ok_and(|path| path.ends_with("summary.json")))?;
    serde_json::from_reader(entry.take(1 << 20)).ok().filter(Value::is_object)
}
