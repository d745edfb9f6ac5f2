//! `/authorization/check`: evaluates the access rules for a connected or hypothetical client.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{AccessCheckQuery, AccessDecision};

use crate::error::ApiResult;
use crate::question::{Question, access, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        "/authorization/check",
        op("access", "Evaluates the access rules for a client, an action and a topic.")
            .query::<AccessCheckQuery>()
            .json::<AccessDecision>(200)
            .fails(&[400]),
        check,
    );
}

async fn check(
    shared: web::Data<Shared>,
    query: web::Query<AccessCheckQuery>,
) -> ApiResult<HttpResponse> {
    let hypothetical = access::check(&*shared.node, &query, None)?;
    let owner = shared.node.get(|state| {
        let home = state.sessions().get(&query.clientid)?.owner.node;
        let member = state.cluster().member(state.cluster().primary_of(home))?;
        Some(member.name.clone())
    });
    // A single node keeps some of its sessions out of the directory.
    let owner = owner.unwrap_or_else(|| shared.node.name());
    let question = Question::CheckConnected(query.into_inner());
    let (mut answers, _) = gather(&*shared.node, &question, Some(&owner)).await;
    let connected: Option<AccessDecision> = answers.pop().and_then(|(_, decision)| decision);
    Ok(HttpResponse::Ok().json(connected.unwrap_or(hypothetical)))
}
