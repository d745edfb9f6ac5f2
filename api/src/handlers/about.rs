//! `/about` and `/certificates`: build information, and the certificates that the nodes use.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{About, CertificateView, Page, PageMeta};

use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/about",
        op("monitoring", "Shows this node's version, licence and MQTT listeners.")
            .json::<About>(200),
        about,
    );
    table.get(
        "/certificates",
        op("monitoring", "Lists the certificates of all nodes, earliest expiry first.")
            .page::<CertificateView>(),
        certificates,
    );
}

async fn about(shared: web::Data<Shared>) -> HttpResponse {
    let broker = shared.node.broker();
    let listeners =
        broker.bound().into_iter().map(|one| (one.name.to_string(), one.address.to_string()));
    HttpResponse::Ok().json(About {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        license: env!("CARGO_PKG_LICENSE").to_owned(),
        listeners: listeners.collect(),
    })
}

async fn certificates(shared: web::Data<Shared>) -> HttpResponse {
    let (rows, unreachable) =
        gather::<Vec<CertificateView>>(&*shared.node, &Question::Certificates, None).await;
    let mut data: Vec<_> = rows.into_iter().flat_map(|(_, rows)| rows).collect();
    data.sort_by(|a, b| a.expires_at.cmp(&b.expires_at));
    let meta = PageMeta { limit: data.len(), unreachable, ..PageMeta::default() };
    HttpResponse::Ok().json(Page { data, meta })
}
