//! `POST /cluster/links/test`: tests a link configuration without storing it.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};
use spanmq_api_model::{LinkWarning, ProbeStep, ProbeView};
use spanmq_link_protocol::config::{self, LinkConfig, PathBase};
use spanmq_link_protocol::reason::AdviceContext;
use spanmq_linking::ProbeReport;
use tokio::sync::Semaphore;

use super::write;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::shared::Shared;

/// Limits concurrent link tests on this node, because each may take ten seconds.
static PERMITS: Semaphore = Semaphore::const_new(4);

pub(super) async fn test(shared: web::Data<Shared>, body: Body<Value>) -> ApiResult<HttpResponse> {
    // Replace `******` with the secret of the stored link that has the same name.
    let link = Arc::new(write::parse_replacement(&shared, &body.0, PathBase::Create)?);
    Ok(HttpResponse::Ok().json(probe(&shared, link).await?))
}

pub(super) async fn probe(shared: &Shared, link: Arc<LinkConfig>) -> ApiResult<ProbeView> {
    let _permit = PERMITS.try_acquire().map_err(|_| {
        let message = "Four link tests are running on this node; try again in a few seconds";
        ApiError::new(429, "TOO_MANY_REQUESTS", message).retry_after(5)
    })?;
    let report = shared.node.linking().probe(link.clone()).await;
    Ok(view(shared, &link, report))
}

fn view(shared: &Shared, link: &LinkConfig, report: ProbeReport) -> ProbeView {
    let step = |step: &str, took_ms, ok| ProbeStep { step: step.to_owned(), took_ms, ok };
    let mut steps: Vec<ProbeStep> =
        report.done.iter().map(|(stage, took)| step(stage.as_str(), *took, true)).collect();
    if let Some((stage, took, _)) = &report.failed {
        steps.push(step(stage.as_str(), *took, false));
    }
    let cluster = shared.node.cluster_name();
    let context = AdviceContext {
        local_cluster: &cluster,
        remote_cluster: &link.name,
        clientid: &link.clientid,
        username: link.username.as_deref(),
        server: &link.server.masked(),
        holder: None,
        holder_prefix: None,
    };
    let reason = report.failed.map(|(_, _, reason)| reason);
    let advice = reason.as_ref().map(|reason| {
        shared.node.get(|state| crate::addresses::fill_in(state, &reason.advice(&context)))
    });
    let text = |(reason, advice)| format!("{reason} {advice}");
    ProbeView {
        ok: reason.is_none(),
        reached: steps.last().map(|last| last.step.clone()).unwrap_or_default(),
        steps,
        connack: report.limits.as_ref().map(|limits| json!(limits)),
        message: reason.as_ref().zip(advice.as_ref()).map(text),
        advice: advice.filter(|advice| !advice.is_empty()),
        reason: reason.map(|reason| reason.word.as_str().to_owned()),
        warnings: config::warnings(link)
            .into_iter()
            .map(|warning| LinkWarning {
                code: warning.code.to_owned(),
                message: warning.message,
                advice: None,
            })
            .chain(report.warnings.iter().map(|reason| LinkWarning {
                code: reason.word.as_str().to_owned(),
                message: reason.to_string(),
                advice: Some(reason.advice(&context)),
            }))
            .collect(),
    }
}
