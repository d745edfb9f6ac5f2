//! `/nodes/{name}/drain`: a node gives up its clients and leadership before maintenance.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{DrainNode, DrainState};

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_some};
use crate::shared::Shared;
use crate::table::{Table, op};

const REFERENCE_BYTES_MAX: usize = 1_024;

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/nodes/{name}/drain",
        op("cluster", "Shows the progress of draining a node.")
            .json::<DrainState>(200)
            .fails(&[404, 503]),
        show,
    );
    table.post(
        "/nodes/{name}/drain",
        op(
            "cluster",
            "Drains a node: redirects its clients (0x9C), refuses new ones and transfers leadership. \
             The drain lasts until the node restarts or DELETE ends it.",
        )
        .body::<DrainNode>()
        .json::<DrainState>(200)
        .fails(&[404, 503]),
        begin,
    );
    table.delete(
        "/nodes/{name}/drain",
        op("cluster", "Ends a drain, so that the node accepts clients again.")
            .json::<DrainState>(200)
            .fails(&[404, 503]),
        end,
    );
}

async fn show(shared: web::Data<Shared>, name: web::Path<String>) -> ApiResult<HttpResponse> {
    ask(&shared, &name, &Question::DrainState).await
}

async fn begin(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    Body(wanted): Body<DrainNode>,
) -> ApiResult<HttpResponse> {
    let reference = wanted.redirect_to.as_deref().unwrap_or_default();
    if reference.len() > REFERENCE_BYTES_MAX || reference.chars().any(char::is_control) {
        let message =
            format!("Field redirect_to: use up to {REFERENCE_BYTES_MAX} printable characters");
        return Err(ApiError::bad_request(message));
    }
    ask(&shared, &name, &Question::Drain(wanted)).await
}

async fn end(shared: web::Data<Shared>, name: web::Path<String>) -> ApiResult<HttpResponse> {
    ask(&shared, &name, &Question::EndDrain).await
}

async fn ask(shared: &Shared, name: &str, question: &Question) -> ApiResult<HttpResponse> {
    let mut replies = ask_some(&*shared.node, question, |node| node == name).await;
    let (_, reply) =
        replies.pop().ok_or_else(|| ApiError::not_found(format!("Node not found: {name}")))?;
    let state = reply.and_then(crate::question::Reply::into_rows::<DrainState>);
    let silent = || ApiError::unavailable(format!("{name} does not answer; nothing was changed"));
    Ok(HttpResponse::Ok().json(state.ok_or_else(silent)?))
}
