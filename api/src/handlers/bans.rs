//! `/banned`: clients that may not connect to any node.

use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, web};
use spanmq_access::{Ban, BanKind, PATTERN_BANS_MAX};
use spanmq_api_model::{BanView, BansQuery, ExactQuery, NewBan, PageQuery};
use spanmq_state::command::AccessReply;
use spanmq_state::{Access, AccessKind, AccessRecord, Command, Reply, State, portions};

use crate::bans as stored;
use crate::body::Body;
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::paging::Paging;
use crate::question::{Question, ask_all};
use crate::records::RECORDS_MAX;
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_s};

pub(crate) fn endpoints(table: &mut Table) {
    let listing = op("bans", "Lists the active bans, sorted by kind and name.");
    table.get(
        "/banned",
        listing.query::<BansQuery>().query::<PageQuery>().page::<BanView>().fails(&[400]),
        list,
    );
    table.post(
        "/banned",
        op("bans", "Bans clients on all nodes, and ends their connections.")
            .query::<ExactQuery>()
            .body::<NewBan>()
            .json::<BanView>(200)
            .fails(&[409, 503]),
        add,
    );
    table.delete(
        "/banned",
        op("bans", "Lifts all bans, except those that are copied from another cluster.")
            .empty(204)
            .fails(&[503]),
        clear,
    );
    table.delete(
        "/banned/{as}/{who:.+}",
        op("bans", "Lifts one ban.").empty(204).fails(&[400, 404, 409, 503]),
        lift,
    );
}

fn view(ban: Ban, copied_from: Option<String>) -> BanView {
    let until = ban.until_s.map_or_else(|| "infinity".to_owned(), rfc3339_s);
    BanView {
        kind: ban.kind.to_string(),
        who: ban.who,
        by: ban.by,
        reason: ban.reason,
        at: rfc3339_s(ban.at_s),
        until,
        copied_from,
    }
}

/// Refuses a change of an active ban that is a copy. An expired copy counts as absent.
fn check_is_local(state: &State, name: &str, now_s: u64) -> ApiResult<()> {
    let active = stored::find(state, name).filter(|(ban, _)| ban.holds(now_s));
    active.map_or(Ok(()), |(ban, _)| {
        copies::check_is_local(state, name, &format!("The ban of {} {:?}", ban.kind, ban.who))
    })
}

fn is_wanted(query: &BansQuery, kind: BanKind, who: &str) -> bool {
    use BanKind::{Clientid, ClientidRe, Peerhost, PeerhostNet, Username, UsernameRe};
    let is = |wanted: &Option<String>, of: BanKind| {
        wanted.as_deref().is_none_or(|wanted| kind == of && who == wanted)
    };
    let has = |part: &Option<String>, kinds: &[BanKind]| {
        part.as_deref().is_none_or(|part| kinds.contains(&kind) && who.contains(part))
    };
    is(&query.clientid, Clientid)
        && is(&query.username, Username)
        && is(&query.peerhost, Peerhost)
        && has(&query.like_clientid, &[Clientid, ClientidRe])
        && has(&query.like_username, &[Username, UsernameRe])
        && has(&query.like_peerhost, &[Peerhost])
        && has(&query.like_peerhost_net, &[PeerhostNet])
        && has(&query.like_who, &[kind])
}

/// The records of the matching bans after the name `after`, including expired ones. They are
/// selected by their names, so none is decoded.
fn matching<'a>(
    access: &'a Access,
    query: &'a BansQuery,
    after: &str,
) -> impl Iterator<Item = &'a AccessRecord> + use<'a> {
    let exact = [
        (BanKind::Clientid, &query.clientid),
        (BanKind::Username, &query.username),
        (BanKind::Peerhost, &query.peerhost),
    ];
    let named = exact.into_iter().find_map(|(kind, who)| Some((kind, who.as_deref()?)));
    let one = named.filter(|(kind, who)| is_wanted(query, *kind, who));
    let name = one.map(|(kind, who)| Ban::name_of(kind, who)).filter(|it| it.as_str() > after);
    let all = named.is_none().then(|| access.below(AccessKind::User, Ban::RECORD_PREFIX, after));
    let found = all.into_iter().flatten().filter_map(move |(name, record)| {
        let (kind, who) = name.split_once('/')?;
        is_wanted(query, BanKind::parse(kind).ok()?, who).then_some(record)
    });
    name.and_then(|name| access.get(AccessKind::User, &name)).into_iter().chain(found)
}

async fn list(
    shared: web::Data<Shared>,
    query: web::Query<BansQuery>,
    page: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    let (paging, access) = (Paging::of(&page)?, shared.node.get(|state| state.access().clone()));
    let [after] = paging.after::<1>()?.unwrap_or_default();
    let now_s = now_ms() / 1_000;
    let total = (query.0 == BansQuery::default()).then(|| shared.node.active_bans(now_s));
    let page = web::block(move || {
        let rows = matching(&access, &query, &after)
            .filter_map(|stored| Some((Ban::from_record(stored.record.reveal())?, stored)))
            .filter(|(ban, _)| ban.holds(now_s));
        let page = paging.with_total(rows, total, |(last, _)| vec![last.name()]);
        page.map(|(ban, stored)| view(ban, copies::source_of(&access, stored)))
    });
    Ok(HttpResponse::Ok()
        .json(page.await.map_err(|_| ApiError::internal("The bans cannot be read"))?))
}

async fn add(
    shared: web::Data<Shared>,
    request: HttpRequest,
    exact: web::Query<ExactQuery>,
    Body(new): Body<NewBan>,
) -> ApiResult<HttpResponse> {
    let caller = request.extensions().get::<Caller>().map(|it| it.name.clone()).unwrap_or_default();
    let now_s = now_ms() / 1_000;
    let ban = stored::parse(new, &caller, now_s).map_err(ApiError::bad_request)?;
    crate::padding::check("who", &ban.who, *exact)?;
    if !ban.holds(now_s) {
        return Err(ApiError::bad_request(
            "until: this time is in the past; omit it for a permanent ban",
        ));
    }
    let exists = || {
        ApiError::new(
            400,
            "ALREADY_EXISTS",
            "This ban exists already; delete it first to change it",
        )
    };
    let command = shared.node.get(|state| {
        check_is_local(state, &ban.name(), now_s)?;
        let command = stored::add(state, &ban, now_s).ok_or_else(exists)?;
        check_can_add(state, ban.kind).map(|()| command)
    })?;
    match apply(&shared, vec![command], Some(ban.name())).await?.first() {
        Some(Reply::Access(AccessReply::Done { .. })) => {
            Ok(HttpResponse::Ok().json(view(ban, None)))
        }
        _ => Err(exists()),
    }
}

fn check_can_add(state: &State, kind: BanKind) -> ApiResult<()> {
    let count = |kind| state.access().below(AccessKind::User, &Ban::name_of(kind, ""), "").count();
    if BanKind::PATTERNS.contains(&kind)
        && BanKind::PATTERNS.into_iter().map(count).sum::<usize>() >= PATTERN_BANS_MAX
    {
        let message = format!(
            "There are {PATTERN_BANS_MAX} bans by pattern or network; merge some, or ban exact names"
        );
        return Err(ApiError::bad_request(message));
    }
    if state.access().iter().len() >= RECORDS_MAX {
        return Err(ApiError::bad_request(format!(
            "The cluster has {RECORDS_MAX} users and bans; delete some"
        )));
    }
    Ok(())
}

/// Commits ban changes, and returns once every reachable node enforces them.
async fn apply(
    shared: &Shared,
    commands: Vec<Command>,
    name: Option<String>,
) -> ApiResult<Vec<Reply>> {
    let mut replies = Vec::new();
    for commands in portions(commands) {
        replies.extend(shared.node.propose(commands).await?.replies);
    }
    ask_all(&*shared.node, &Question::UpdateBans(name)).await;
    Ok(replies)
}

async fn lift(
    shared: web::Data<Shared>,
    path: web::Path<(String, String)>,
) -> ApiResult<HttpResponse> {
    let (kind, who) = path.into_inner();
    let kind = BanKind::parse(&kind).map_err(|bad| ApiError::bad_request(bad.to_string()))?;
    let name = Ban::name_of(kind, kind.canonical(&who).as_ref().unwrap_or(&who));
    if !shared
        .node
        .get(|state| stored::find(state, &name))
        .is_some_and(|(ban, _)| ban.holds(now_ms() / 1_000))
    {
        return Err(ApiError::not_found(format!("Ban not found: {kind} {who}")));
    }
    shared.node.get(|state| check_is_local(state, &name, now_ms() / 1_000))?;
    apply(&shared, stored::lift(&name), Some(name)).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn clear(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    let delete = |state: &State| {
        let names = state.access().below(AccessKind::User, Ban::RECORD_PREFIX, "");
        names
            .filter(|(_, record)| state.access().copied_from(record).is_none())
            .flat_map(|(who, _)| stored::lift(&format!("{}{who}", Ban::RECORD_PREFIX)))
            .collect()
    };
    apply(&shared, shared.node.get(delete), None).await?;
    Ok(HttpResponse::NoContent().finish())
}
