//! `/authorization/rules`: the rules in force on each node. Those of the cluster are changed here and
//! count on all nodes; they are asked before those of a node's own files, which SIGHUP reads again.

use std::time::{Duration, Instant};

use actix_web::{HttpRequest, HttpResponse, web};
use spanmq_access::Acl;
use spanmq_api_model::{AccessRules, ChangeRules};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Revision, SecretText};

use super::propose;
use crate::body::{Body, if_match};
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, gather};
use crate::records::ClusterRules;
use crate::shared::Shared;
use crate::table::{Table, op};

const PATH: &str = "/authorization/rules";
/// How long the answer to a change waits for nodes that have not followed yet.
const FOLLOWED_LIMIT: Duration = Duration::from_secs(5);
const POLL_PERIOD: Duration = Duration::from_millis(20);

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        PATH,
        op("access", "Shows the rules in force on each node, and where they come from.")
            .list::<AccessRules>(200),
        show,
    );
    table.put(
        PATH,
        op(
            "access",
            "Replaces the cluster's rules, which all nodes ask before their own files; If-Match takes \
             the ETag of an earlier answer.",
        )
        .body::<ChangeRules>()
        .list::<AccessRules>(200)
        .fails(&[412, 503]),
        replace,
    );
    table.delete(
        PATH,
        op("access", "Removes the cluster's rules; those of the files stay.")
            .empty(204)
            .fails(&[400, 404, 412, 503]),
        remove,
    );
}

/// Nodes that do not answer are left out; the header names them.
async fn show(shared: web::Data<Shared>) -> HttpResponse {
    let (rows, silent) = gather::<AccessRules>(&*shared.node, &Question::Rules, None).await;
    answer(&shared, rows, &silent)
}

fn answer(shared: &Shared, rows: Vec<(String, AccessRules)>, silent: &[String]) -> HttpResponse {
    let mut response = HttpResponse::Ok();
    if !silent.is_empty() {
        response.insert_header(("x-spanmq-unreachable", silent.join(",")));
    }
    response.insert_header(("etag", format!("\"{}\"", revision(shared).unwrap_or(0))));
    response.json(rows.into_iter().map(|(_, rules)| rules).collect::<Vec<_>>())
}

fn revision(shared: &Shared) -> Option<Revision> {
    let found = shared.node.get(ClusterRules::find);
    found.map(|rules| rules.revision)
}

async fn replace(
    shared: web::Data<Shared>,
    request: HttpRequest,
    Body(change): Body<ChangeRules>,
) -> ApiResult<HttpResponse> {
    Acl::parse(ClusterRules::FILE, &change.text)
        .map_err(|error| ApiError::bad_request(format!("Field text: {error}")))?;
    // The ETag without rules is "0".
    let expected = if_match(&request)?;
    let command = AccessCommand::Put {
        kind: AccessKind::Acl,
        name: ClusterRules::NAME.into(),
        record: SecretText::new(ClusterRules::to_record(&change.text)),
        create_only: expected == Some(0),
        expected: expected.filter(|revision| *revision > 0),
    };
    propose(&*shared.node, command).await.map_err(changed_meanwhile)?;
    let (rows, silent) = followed(&shared, revision(&shared)).await;
    Ok(answer(&shared, rows, &silent))
}

async fn remove(shared: web::Data<Shared>, request: HttpRequest) -> ApiResult<HttpResponse> {
    let (kind, name) = (AccessKind::Acl, ClusterRules::NAME.into());
    let command = AccessCommand::Delete { kind, name, expected: if_match(&request)? };
    propose(&*shared.node, command).await.map_err(|refusal| match refusal.status {
        404 => ApiError::not_found("The cluster has no rules of its own; only files have some"),
        _ => changed_meanwhile(refusal),
    })?;
    followed(&shared, None).await;
    Ok(HttpResponse::NoContent().finish())
}

fn changed_meanwhile(refusal: ApiError) -> ApiError {
    match refusal.status {
        404 | 409 => ApiError::new(
            412,
            "PRECONDITION_FAILED",
            "The rules were changed meanwhile. Read them again.",
        ),
        _ => refusal,
    }
}

/// Asks until all nodes that answer go by this revision or a later one, so that a change counts
/// everywhere when it is answered.
async fn followed(
    shared: &Shared,
    wanted: Option<Revision>,
) -> (Vec<(String, AccessRules)>, Vec<String>) {
    let begun = Instant::now();
    loop {
        let (rows, silent) = gather::<AccessRules>(&*shared.node, &Question::Rules, None).await;
        let follows = |(_, rules): &(String, AccessRules)| match wanted {
            Some(wanted) => rules.cluster_revision.is_some_and(|revision| revision >= wanted),
            None => rules.cluster_revision.is_none(),
        };
        if rows.iter().all(follows) || begun.elapsed() >= FOLLOWED_LIMIT {
            return (rows, silent);
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}
