//! `/metrics/history`: past values of the metrics, summed over all nodes.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{HistoryQuery, HistoryView};

use crate::error::{ApiError, ApiResult};
use crate::history::ring::Points;
use crate::history::{FINE_MINUTES, MINUTE_MS, MINUTES_MAX, ring, step_ms};
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::now_ms;

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/metrics/history",
        op("monitoring", "Shows up to six hours of rates and gauges of the cluster or one link.")
            .query::<HistoryQuery>()
            .json::<HistoryView>(200)
            .fails(&[400]),
        history,
    );
}

pub(crate) async fn history(
    shared: web::Data<Shared>,
    query: web::Query<HistoryQuery>,
) -> ApiResult<HttpResponse> {
    let HistoryQuery { minutes, link, node } = query.into_inner();
    let minutes = minutes.unwrap_or(FINE_MINUTES);
    if !(1..=MINUTES_MAX).contains(&minutes) {
        return Err(ApiError::bad_request(format!("minutes: use 1 to {MINUTES_MAX}")));
    }
    let columns = if link.is_some() { &ring::OF_LINK[..] } else { &ring::TOTALS[..] };
    let (question, asked_ms) = (Question::History { minutes, link }, now_ms());
    let (rows, unreachable) = gather::<Points>(&*shared.node, &question, node.as_deref()).await;
    let nodes = rows.into_iter().map(|(_, all)| if node.is_some() { all.alone() } else { all });
    let view = ring::merge(nodes, columns, asked_ms, step_ms(minutes), minutes * MINUTE_MS);
    Ok(HttpResponse::Ok().json(HistoryView { unreachable, ..view }))
}
