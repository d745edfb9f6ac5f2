//! `/authorization/rules`: shows the access rules in force on each node, and changes the
//! cluster-wide rules. Every node evaluates the cluster-wide rules before its own rule files, which
//! it reloads on SIGHUP.

use std::time::{Duration, Instant};

use actix_web::{HttpRequest, HttpResponse, web};
use spanmq_access::Acl;
use spanmq_api_model::{AccessRules, ChangeRules};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Revision, SecretText};

use super::propose;
use crate::body::{Body, if_match};
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, gather};
use crate::records::ClusterRules;
use crate::shared::Shared;
use crate::table::{Table, op};

const PATH: &str = "/authorization/rules";
/// Longest time that a change waits for all nodes to apply the new rules.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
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
            "Replaces the cluster's rules, which all nodes evaluate before their own rule files. \
             If-Match takes the ETag of an earlier response.",
        )
        .body::<ChangeRules>()
        .list::<AccessRules>(200)
        .fails(&[409, 412, 503]),
        replace,
    );
    table.delete(
        PATH,
        op("access", "Removes the cluster's rules. The nodes' rule files stay in force.")
            .empty(204)
            .fails(&[400, 404, 409, 412, 503]),
        remove,
    );
}

/// Lists the access rules of each node. Nodes that do not respond are omitted, and listed in the
/// `x-spanmq-unreachable` header.
async fn show(shared: web::Data<Shared>) -> HttpResponse {
    let (rows, _) = gather::<AccessRules>(&*shared.node, &Question::Rules, None).await;
    rules_response(&shared, rows)
}

fn rules_response(shared: &Shared, rows: Vec<(String, AccessRules)>) -> HttpResponse {
    let mut response = HttpResponse::Ok();
    response.insert_header(("etag", format!("\"{}\"", revision(shared).unwrap_or(0))));
    response.json(rows.into_iter().map(|(_, rules)| rules).collect::<Vec<_>>())
}

fn revision(shared: &Shared) -> Option<Revision> {
    let found = shared.node.get(ClusterRules::find);
    found.map(|rules| rules.revision)
}

fn check_is_local(shared: &Shared) -> ApiResult<()> {
    let what = "The list of cluster-wide rules";
    shared.node.get(|state| copies::check_is_local(state, ClusterRules::NAME, what))
}

async fn replace(
    shared: web::Data<Shared>,
    request: HttpRequest,
    Body(change): Body<ChangeRules>,
) -> ApiResult<HttpResponse> {
    check_is_local(&shared)?;
    Acl::parse(ClusterRules::FILE, &change.text)
        .map_err(|error| ApiError::bad_request(format!("Field text: {error}")))?;
    // Read the expected revision from `If-Match`. "0" means that the cluster must have no rules
    // yet.
    let expected = if_match(&request)?;
    let command = AccessCommand::Put {
        kind: AccessKind::Acl,
        name: ClusterRules::NAME.into(),
        record: SecretText::new(ClusterRules::to_record(&change.text)),
        create_only: expected == Some(0),
        expected: expected.filter(|revision| *revision > 0),
    };
    propose(&*shared.node, command).await.map_err(changed_meanwhile)?;
    let rows = wait_until_applied(&shared, revision(&shared)).await;
    Ok(rules_response(&shared, rows))
}

async fn remove(shared: web::Data<Shared>, request: HttpRequest) -> ApiResult<HttpResponse> {
    check_is_local(&shared)?;
    let (kind, name) = (AccessKind::Acl, ClusterRules::NAME.into());
    let command = AccessCommand::Delete { kind, name, expected: if_match(&request)? };
    propose(&*shared.node, command).await.map_err(|refusal| match refusal.status {
        404 => ApiError::not_found("There are no cluster-wide rules to remove"),
        _ => changed_meanwhile(refusal),
    })?;
    wait_until_applied(&shared, None).await;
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

/// Polls until all responding nodes apply revision `wanted` or a later one, so that a change is in
/// force everywhere when its response is sent.
async fn wait_until_applied(
    shared: &Shared,
    wanted: Option<Revision>,
) -> Vec<(String, AccessRules)> {
    let begun = Instant::now();
    loop {
        let (rows, _) = gather::<AccessRules>(&*shared.node, &Question::Rules, None).await;
        let has_applied = |(_, rules): &(String, AccessRules)| match wanted {
            Some(wanted) => rules.cluster_revision.is_some_and(|revision| revision >= wanted),
            None => rules.cluster_revision.is_none(),
        };
        if rows.iter().all(has_applied) || begun.elapsed() >= APPLY_TIMEOUT {
            return rows;
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}
