//! `/cluster/usage`: what uses the memory and the disk of each node. It works without a quorum.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{NodeUsage, Page, PageMeta};

use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(crate) fn endpoints(table: &mut Table) {
    let summary = "Shows what uses the memory and the disk of each node, and their limits.";
    table.get("/cluster/usage", op("cluster", summary).page::<NodeUsage>(), list);
}

async fn list(shared: web::Data<Shared>) -> HttpResponse {
    let (rows, unreachable) = gather::<NodeUsage>(&*shared.node, &Question::Usage, None).await;
    let data: Vec<_> = rows.into_iter().map(|(_, usage)| usage).collect();
    let meta = PageMeta { limit: data.len(), unreachable, ..PageMeta::default() };
    HttpResponse::Ok().json(Page { data, meta })
}
