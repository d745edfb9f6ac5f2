//! `/alarms`, `/audit` and `/features`: alarms, audit records and the features of this build.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{AlarmView, AlarmsQuery, AuditEntry, AuditQuery, Features};
use spanmq_state::command::AlarmCommand;
use spanmq_state::{Alarm, Command, State};

use crate::error::{ApiError, ApiResult};
use crate::ports::{MemberView, Node};
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_ms};

const AUDIT_MAX: usize = 1_000;

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/alarms",
        op("monitoring", "Lists active alarms, or deactivated ones with activated=false.")
            .query::<AlarmsQuery>()
            .list::<AlarmView>(200)
            .fails(&[400]),
        alarms,
    );
    table.delete(
        "/alarms",
        op("monitoring", "Deletes all deactivated alarms.").empty(204).fails(&[503]),
        clear_alarms,
    );
    table.get(
        "/audit",
        op("monitoring", "Lists the newest audit records of all nodes.")
            .query::<AuditQuery>()
            .list::<AuditEntry>(200)
            .fails(&[400]),
        audit,
    );
    table.get(
        "/features",
        op("monitoring", "Lists the features of this build.").json::<Features>(200),
        features,
    );
}

pub(super) async fn alarms(
    shared: web::Data<Shared>,
    query: web::Query<AlarmsQuery>,
) -> HttpResponse {
    if query.activated.unwrap_or(true) {
        return HttpResponse::Ok().json(active_alarms(&*shared.node).await);
    }
    let members = shared.node.cluster().members;
    let mut rows: Vec<AlarmView> = shared
        .node
        .get(|state| state.alarms().history().map(|it| view(state, &members, it)).collect());
    // The alarm history is stored oldest first; list it newest first.
    rows.reverse();
    HttpResponse::Ok().json(rows)
}

/// The active alarms: those in the replicated state, plus the local alarms of each node that
/// responds.
pub(crate) async fn active_alarms(node: &dyn Node) -> Vec<AlarmView> {
    let members = node.cluster().members;
    let mut rows: Vec<_> =
        node.get(|state| state.alarms().standing().map(|it| view(state, &members, it)).collect());
    let (own, _) = gather::<Vec<AlarmView>>(node, &Question::LocalAlarms, None).await;
    for alarm in own.into_iter().flat_map(|(_, rows)| rows) {
        if !rows.iter().any(|it| it.node == alarm.node && it.name == alarm.name) {
            rows.push(alarm);
        }
    }
    rows
}

/// Only `members` has the name of a node that is still joining.
fn view(state: &State, members: &[MemberView], alarm: &Alarm) -> AlarmView {
    let end = alarm.deactivated_ms.unwrap_or_else(now_ms);
    let node = match state.cluster().member(alarm.node) {
        Some(member) => member.name.to_string(),
        None if alarm.node == 0 => String::new(),
        None => (members.iter().find(|it| it.id == alarm.node))
            .map_or_else(|| alarm.node.to_string(), |it| it.name.to_string()),
    };
    AlarmView {
        node,
        name: alarm.name.to_string(),
        message: alarm.message.to_string(),
        details: serde_json::from_str(&alarm.details).unwrap_or_default(),
        duration: end.saturating_sub(alarm.activated_ms),
        activate_at: rfc3339_ms(alarm.activated_ms),
        deactivate_at: alarm.deactivated_ms.map_or_else(|| "infinity".to_owned(), rfc3339_ms),
    }
}

async fn clear_alarms(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    shared.node.propose(vec![Command::Alarm(AlarmCommand::ClearHistory)]).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Lists the audit records of the nodes. Nodes that do not respond are omitted, and listed in the
/// `x-spanmq-unreachable` header.
async fn audit(
    shared: web::Data<Shared>,
    query: web::Query<AuditQuery>,
) -> ApiResult<HttpResponse> {
    let limit = query.limit.unwrap_or(100);
    if !(1..=AUDIT_MAX).contains(&limit) {
        return Err(ApiError::bad_request(format!("limit: use 1 to {AUDIT_MAX}")));
    }
    let question = Question::Audit { limit, source: query.source.clone(), reads: query.reads };
    let node = query.node.as_deref();
    let (rows, _) = gather::<Vec<AuditEntry>>(&*shared.node, &question, node).await;
    let mut rows: Vec<AuditEntry> = rows.into_iter().flat_map(|(_, rows)| rows).collect();
    rows.sort_by(|a, b| b.created_at.cmp(&a.created_at));
    rows.truncate(limit);
    Ok(HttpResponse::Ok().json(rows))
}

async fn features() -> HttpResponse {
    let features = ["cluster_link"].map(str::to_owned).to_vec();
    HttpResponse::Ok().json(Features { features })
}
