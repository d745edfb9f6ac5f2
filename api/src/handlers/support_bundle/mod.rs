//! `/support_bundle`: one archive about all nodes, for a bug report. It works without a quorum.
//!
//! *Invariant*: every file passes through `scrub`, and no source of a file has payloads.

mod scrub;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use actix_web::http::header::{CACHE_CONTROL, ContentDisposition};
use actix_web::{HttpResponse, web};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use spanmq_access::Role;
use tokio::sync::Semaphore;

use super::{history, links, nodes, operations, sites};
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_s};

/// A node builds one bundle at a time, because all of it is in memory.
static BUILDING: Semaphore = Semaphore::const_new(1);
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// The content of each file, by its path without `.json`.
type Files = BTreeMap<String, Value>;

pub(crate) fn endpoints(table: &mut Table) {
    let summary = "Downloads the versions, settings, status, alarms, metrics and recent warnings of \
                   all nodes, without secrets and payloads.";
    table.get("/support_bundle", op("monitoring", summary).gzip(200).fails(&[429]), download);
}

async fn download(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    let _turn = tokio::time::timeout(TURN_TIMEOUT, BUILDING.acquire()).await.map_err(|_| {
        let message = "This node is building another support bundle; try again";
        ApiError::new(429, "TOO_MANY_REQUESTS", message).retry_after(10)
    })?;
    let now_s = now_ms() / 1_000;
    let (mut files, answers) = tokio::join!(of_cluster(&shared), of_nodes(&shared));
    let (mut unreachable, mut incomplete) = (Vec::new(), Vec::new());
    for (node, NodeFiles { answered, has_gaps }) in answers {
        let folder = node.replace(|c: char| !c.is_ascii_alphanumeric() && !"@.-".contains(c), "_");
        if answered.is_empty() {
            unreachable.push(node);
        } else if has_gaps {
            incomplete.push(node);
        }
        files.extend(answered.into_iter().map(|(name, it)| (format!("nodes/{folder}/{name}"), it)));
    }
    let name = format!("spanmq-bundle-{}", rfc3339_s(now_s).replace(['-', ':'], ""));
    let mut response = HttpResponse::Ok();
    response.content_type("application/gzip").insert_header((CACHE_CONTROL, "no-store"));
    response.insert_header(ContentDisposition::attachment(format!("{name}.tar.gz")));
    let summary = json!({
        "created_at": rfc3339_s(now_s),
        "cluster": &*shared.node.cluster_name(),
        "node": &*shared.node.name(),
        "version": env!("CARGO_PKG_VERSION"),
        "unreachable": unreachable,
        "incomplete": incomplete,
    });
    files.insert("summary".to_owned(), summary);
    let packed = web::block(move || pack(&name, files, now_s)).await.map_err(io::Error::other);
    let archive = packed.and_then(|it| it);
    let archive = archive.map_err(|error| ApiError::internal(format!("No archive: {error}")))?;
    Ok(response.body(archive))
}

/// What the API shows of the whole cluster, from this node's copy of the replicated state.
async fn of_cluster(shared: &web::Data<Shared>) -> Files {
    let data = || shared.clone();
    let (cluster, members, homes, alarms, past_alarms, all_links, all_sites, rates) = tokio::join!(
        nodes::cluster(data()),
        nodes::nodes(data()),
        nodes::homes(data()),
        operations::alarms(data(), query("activated=true")),
        operations::alarms(data(), query("activated=false")),
        links::list_as(Role::Viewer, data(), query("consistency=local")),
        sites::list(data(), query("limit=10000")),
        history::history(data(), query("minutes=360")),
    );
    let mut files = Files::new();
    for (name, response) in [
        ("status", Ok(cluster)),
        ("nodes", Ok(members)),
        ("homes", homes),
        ("alarms", Ok(alarms)),
        ("past_alarms", Ok(past_alarms)),
        ("links", all_links),
        ("sites", all_sites),
        ("history", rates),
    ] {
        // The file of a part that has failed holds the error.
        let body = response.unwrap_or_else(HttpResponse::from_error).into_body();
        let bytes = actix_web::body::to_bytes(body).await.unwrap_or_default();
        files.insert(format!("cluster/{name}"), serde_json::from_slice(&bytes).unwrap_or_default());
    }
    files
}

fn query<T: DeserializeOwned>(text: &'static str) -> web::Query<T> {
    web::Query::from_query(text).expect("the handlers accept these constant queries")
}

#[derive(Default)]
struct NodeFiles {
    answered: Map<String, Value>,
    /// A question had no reply.
    has_gaps: bool,
}

async fn of_nodes(shared: &Shared) -> BTreeMap<String, NodeFiles> {
    // The reply to a question without a file name is an object of files.
    let questions = [
        (None, Question::Diagnostics),
        (Some("version"), Question::Facts),
        (Some("metrics"), Question::Numbers),
        (Some("usage"), Question::Usage),
        (Some("listeners"), Question::Listeners),
        (Some("certificates"), Question::Certificates),
        (Some("drain"), Question::DrainState),
    ];
    let asking =
        questions.iter().map(|(_, question)| gather::<Value>(&*shared.node, question, None));
    let mut all = BTreeMap::<String, NodeFiles>::new();
    for ((name, _), (replies, silent)) in questions.iter().zip(join_all(asking).await) {
        for (node, reply) in replies {
            let answered = &mut all.entry(node).or_default().answered;
            match (name, reply) {
                (Some(name), reply) => _ = answered.insert((*name).to_owned(), reply),
                (None, Value::Object(files)) => answered.extend(files),
                (None, _) => {}
            }
        }
        for node in silent {
            all.entry(node).or_default().has_gaps = true;
        }
    }
    all
}

/// Packs the files into `folder` of a compressed tar archive.
fn pack(folder: &str, files: Files, now_s: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, mut content) in files {
        scrub::scrub(&mut content);
        let text = format!("{content:#}\n");
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(now_s);
        archive.append_data(&mut header, format!("{folder}/{name}.json"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}
