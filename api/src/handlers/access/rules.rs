//! `/authorization/rules`: shows the access rules in force on each node, and changes the
//! cluster-wide rules. Every node evaluates the cluster-wide rules before its own rule files, which
//! it reloads on SIGHUP.

use std::time::{Duration, Instant};

use actix_web::{HttpResponse, web};
use spanmq_access::Acl;
use spanmq_api_model::{AccessRules, ChangeRules};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Command, Revision, Subject};

use super::result_of;
use crate::body::Body;
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, gather};
use crate::records::{ClusterRules, put_command};
use crate::revisions::{Seen, etag};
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
            "Replaces the cluster's rules, which all nodes evaluate before their own rule files.",
        )
        .conditional()
        .body::<ChangeRules>()
        .list::<AccessRules>(200)
        .fails(&[409, 412, 503]),
        replace,
    );
    table.delete(
        PATH,
        op("access", "Removes the cluster's rules. The nodes' rule files stay in force.")
            .conditional()
            .empty(204)
            .fails(&[400, 404, 409, 412, 503]),
        remove,
    );
}

/// Lists the access rules of each node. Nodes that do not respond are omitted, and listed in the
/// `x-spanmq-unreachable` header.
async fn show(shared: web::Data<Shared>) -> HttpResponse {
    // Read it first, so that the ETag does not cover a change that the rows lack.
    let revision = shared.node.get(|state| state.revision_of(&subject()));
    let (rows, _) = gather::<AccessRules>(&*shared.node, &Question::Rules, None).await;
    rules_response(revision, rows)
}

fn rules_response(revision: Revision, rows: Vec<(String, AccessRules)>) -> HttpResponse {
    let mut response = HttpResponse::Ok();
    response.insert_header(etag(revision));
    response.json(rows.into_iter().map(|(_, rules)| rules).collect::<Vec<_>>())
}

fn subject() -> Subject {
    Subject::Record(AccessKind::Acl, ClusterRules::NAME.into())
}

async fn commit(shared: &Shared, seen: Seen, command: AccessCommand) -> ApiResult<Revision> {
    let subject = ("list of cluster-wide rules", subject());
    result_of(seen.commit(&*shared.node, subject, vec![Command::Access(command)]).await?)
}

fn check_is_local(shared: &Shared) -> ApiResult<()> {
    let what = "The list of cluster-wide rules";
    shared.node.get(|state| copies::check_is_local(state, ClusterRules::NAME, what))
}

async fn replace(
    shared: web::Data<Shared>,
    seen: Seen,
    Body(change): Body<ChangeRules>,
) -> ApiResult<HttpResponse> {
    check_is_local(&shared)?;
    Acl::parse(ClusterRules::FILE, &change.text)
        .map_err(|error| ApiError::bad_request(format!("Field text: {error}")))?;
    let (name, record) = (ClusterRules::NAME.into(), ClusterRules::to_record(&change.text));
    let command = put_command(AccessKind::Acl, name, record, false, None);
    let revision = commit(&shared, seen, command).await?;
    let rows = wait_until_applied(&shared, Some(revision)).await;
    Ok(rules_response(revision, rows))
}

async fn remove(shared: web::Data<Shared>, seen: Seen) -> ApiResult<HttpResponse> {
    check_is_local(&shared)?;
    let (kind, name) = (AccessKind::Acl, ClusterRules::NAME.into());
    let deleted = commit(&shared, seen, AccessCommand::Delete { kind, name, expected: None }).await;
    deleted.map_err(|refusal| match refusal.status {
        404 => ApiError::not_found("There are no cluster-wide rules to remove"),
        _ => refusal,
    })?;
    wait_until_applied(&shared, None).await;
    Ok(HttpResponse::NoContent().finish())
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
