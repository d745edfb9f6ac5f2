//! The messages that a link's remote does not accept.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{DiscardQuery, Discarded, StuckList, StuckQuery};

use super::read::{self, NOT_FOUND};
use crate::error::{ApiError, ApiResult};
use crate::payloads::Disclosure;
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        "/cluster/links/link/{name}/stuck",
        op(
            "cluster links",
            "Lists the messages that wait because the remote does not accept them.",
        )
        .query::<StuckQuery>()
        .json::<StuckList>(200)
        .fails(&[400, 404]),
        list,
    );
    table.delete(
        "/cluster/links/link/{name}/stuck/{id}",
        op("cluster links", "Discards the oldest message of a stuck entry, or all its messages.")
            .query::<DiscardQuery>()
            .json::<Discarded>(200)
            .fails(&[400, 404]),
        discard,
    );
}

fn known(shared: &Shared, name: &str) -> ApiResult<String> {
    read::get(shared, name).map(|_| name.to_owned()).ok_or_else(|| ApiError::not_found(NOT_FOUND))
}

async fn list(
    shared: web::Data<Shared>,
    disclosure: web::ReqData<Disclosure>,
    query: web::Query<StuckQuery>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    let question = Question::Stuck(known(&shared, &name)?);
    let (lists, unreachable) = gather::<StuckList>(&*shared.node, &question, None).await;
    let total = lists.iter().map(|(_, list)| list.total).sum();
    let mut data: Vec<_> = lists.into_iter().flat_map(|(_, list)| list.data).collect();
    data.sort_by(|a, b| a.since.cmp(&b.since));
    let are_shown = query.payloads != Some(false) && !data.is_empty() && disclosure.allows();
    if !are_shown {
        data.iter_mut().for_each(|stuck| stuck.payload.clear());
    }
    Ok(HttpResponse::Ok().json(StuckList { data, total, unreachable }))
}

async fn discard(
    shared: web::Data<Shared>,
    path: web::Path<(String, String)>,
    query: web::Query<DiscardQuery>,
) -> ApiResult<HttpResponse> {
    let link = known(&shared, &path.0)?;
    let limit = query.limit.unwrap_or(if query.all == Some(true) { usize::MAX } else { 1 });
    let through = query.through.as_deref().map_or(Ok(u64::MAX), |it| u64::from_str_radix(it, 16));
    let through = through
        .map_err(|_| ApiError::bad_request("through: give the `last` of the listed entry"))?;
    let unknown = || {
        ApiError::not_found(
            "No reachable node has stuck messages with this ID. They may have been delivered, or be in flight; list them again",
        )
    };
    let id = u64::from_str_radix(&path.1, 16).map_err(|_| unknown())?;
    let question = Question::DiscardStuck { link, id, through, limit };
    let (counts, _) = gather::<usize>(&*shared.node, &question, None).await;
    match counts.into_iter().map(|(_, count)| count).sum() {
        0 => Err(unknown()),
        discarded => Ok(HttpResponse::Ok().json(Discarded { discarded })),
    }
}
