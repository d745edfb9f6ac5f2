//! `/authorization/sources/built_in_database/rules`: the rules of single users, of single client
//! IDs and of all clients, with EMQX's paths and bodies.

use actix_web::HttpResponse;
use actix_web::web::{Data, Path, Query};
use serde_json::Value;
use spanmq_access::RuleOwner;
use spanmq_api_model::{
    BoolOrWord, ClientRulesQuery, ExactQuery, OwnedRules, OwnedRulesQuery, PageQuery, RulesForAll,
    UserRulesQuery,
};
use spanmq_state::command::{AccessCommand, AccessReply};
use spanmq_state::{Access, AccessKind, AccessRecord, Command, Reply, State, Subject};

use super::{blocking, check_room, result_of};
use crate::body::{self, Body, Rows};
use crate::error::{ApiError, ApiResult};
use crate::paging::Paging;
use crate::question::{Question, ask_all};
use crate::revisions::{Seen, etag, tagged};
use crate::rule_sets::{self as stored, Checked, Scope};
use crate::shared::Shared;
use crate::table::{Op, Table, op};
use crate::{copies, padding};

const USERS: &str = "/authorization/sources/built_in_database/rules/users";
const USER: &str = "/authorization/sources/built_in_database/rules/users/{username}";
const CLIENTS: &str = "/authorization/sources/built_in_database/rules/clients";
const CLIENT: &str = "/authorization/sources/built_in_database/rules/clients/{clientid}";
const ALL: &str = "/authorization/sources/built_in_database/rules/all";
const TAG: &str = "rule sets";
const WHAT: &str = "rule set";

pub(super) fn endpoints(table: &mut Table) {
    let listing =
        |summary| op(TAG, summary).query::<PageQuery>().page::<OwnedRules>().fails(&[400]);
    table.get(
        USERS,
        listing("Lists the rules of users, sorted by name.").query::<UserRulesQuery>(),
        |shared, page, query: Query<UserRulesQuery>| {
            list(shared, Scope::Users, page, query.0.like_username)
        },
    );
    table.get(
        CLIENTS,
        listing("Lists the rules of client IDs, sorted by ID.").query::<ClientRulesQuery>(),
        |shared, page, query: Query<ClientRulesQuery>| {
            list(shared, Scope::Clients, page, query.0.like_clientid)
        },
    );
    named_endpoints(table, Scope::Users, USERS, USER);
    named_endpoints(table, Scope::Clients, CLIENTS, CLIENT);
    table.get(ALL, reading("Shows the rules for all clients."), |shared, query| {
        show(shared, Scope::All, String::new(), query)
    });
    table.post(
        ALL,
        writing("Replaces the rules for all clients.").conditional().body::<RulesForAll>(),
        replace_all,
    );
    table.delete(
        ALL,
        writing("Removes the rules for all clients.").conditional(),
        |shared, seen| remove(shared, Scope::All, String::new(), seen),
    );
}

fn named_endpoints(table: &mut Table, scope: Scope, many: &'static str, one: &'static str) {
    let adding = writing("Adds the rules of several names. Fails if one of them has rules.");
    table.post(
        many,
        adding.query::<ExactQuery>().body_list::<OwnedRules>(),
        move |shared, Query(exact), Rows(sets)| add(shared, scope, exact, sets),
    );
    table.get(
        one,
        reading("Shows the rules of one name.").fails(&[404]),
        move |shared, name: Path<String>, query| show(shared, scope, name.into_inner(), query),
    );
    table.put(
        one,
        writing("Adds or replaces the rules of one name.")
            .conditional()
            .query::<ExactQuery>()
            .body::<OwnedRules>()
            .fails(&[404]),
        move |shared, name: Path<String>, seen, Query(exact), Body(set)| {
            replace(shared, scope, name.into_inner(), (seen, exact), set)
        },
    );
    table.delete(
        one,
        writing("Removes the rules of one name.").conditional().fails(&[404]),
        move |shared, name: Path<String>, seen| remove(shared, scope, name.into_inner(), seen),
    );
}

fn reading(summary: &'static str) -> Op {
    op(TAG, summary).query::<OwnedRulesQuery>().json::<OwnedRules>(200).fails(&[400])
}

fn writing(summary: &'static str) -> Op {
    op(TAG, summary).empty(204).fails(&[409, 503])
}

/// A stored set in its REST form, with the defaults filled in.
fn view(scope: Scope, name: &str, access: &Access, set: &AccessRecord) -> OwnedRules {
    let mut rules = stored::rules(set.record.reveal()).unwrap_or_default();
    for rule in &mut rules {
        rule.qos.get_or_insert_with(|| vec![0, 1, 2]);
        rule.retain.get_or_insert_with(|| BoolOrWord::Word("all".to_owned()));
    }
    let named = |wanted| (scope == wanted).then(|| name.to_owned());
    OwnedRules {
        username: named(Scope::Users),
        clientid: named(Scope::Clients),
        rules,
        warnings: Vec::new(),
        copied_from: copies::source_of(access, set),
        revision: set.revision,
    }
}

fn check_is_local(state: &State, record: &str) -> ApiResult<()> {
    let what = match RuleOwner::parse(record).and_then(RuleOwner::name) {
        Some(name) => format!("The rule set of {name:?}"),
        None => "The rule set for all clients".to_owned(),
    };
    copies::check_is_local(state, record, &what)
}

fn not_found(name: &str) -> ApiError {
    ApiError::not_found(format!("Rules not found: {name}"))
}

async fn list(
    shared: Data<Shared>,
    scope: Scope,
    page: Query<PageQuery>,
    like: Option<String>,
) -> ApiResult<HttpResponse> {
    let (paging, access) = (Paging::of(&page)?, shared.node.get(|state| state.access().clone()));
    let like = like.filter(|part| !part.is_empty());
    let [after] = paging.after::<1>()?.unwrap_or_default();
    let [prefix, after] = ["", &after].map(|name| scope.owner(name).to_string());
    let page = blocking(move || {
        let rows = access.below(AccessKind::Acl, &prefix, &after);
        let rows = rows.filter(|(name, _)| like.as_ref().is_none_or(|part| name.contains(part)));
        let total = access.count(AccessKind::Acl, &prefix).filter(|_| like.is_none());
        let page = paging.with_total(rows, total, |(name, _)| vec![(*name).to_owned()]);
        Ok(page.map(|(name, stored)| view(scope, name, &access, stored)))
    });
    Ok(HttpResponse::Ok().json(page.await?))
}

async fn show(
    shared: Data<Shared>,
    scope: Scope,
    name: String,
    query: Query<OwnedRulesQuery>,
) -> ApiResult<HttpResponse> {
    let key = scope.owner(&name).to_string();
    let found = shared.node.get(|state| {
        let stored = state.access().get(AccessKind::Acl, &key)?;
        Some((view(scope, &name, state.access(), stored), stored.record.clone()))
    });
    let (mut set, record) = match found {
        Some(found) => found,
        None if scope == Scope::All => return Ok(tagged(0, OwnedRules::default())),
        None => return Err(not_found(&name)),
    };
    if query.warnings == Some(true) {
        let warnings = blocking(move || {
            let owner = scope.owner(&name);
            Ok(stored::compile(owner, record.reveal()).map(|set| set.warnings(owner)))
        });
        set.warnings = warnings.await?.unwrap_or_default();
    }
    Ok(tagged(set.revision, set))
}

async fn add(
    shared: Data<Shared>,
    scope: Scope,
    exact: ExactQuery,
    sets: Vec<OwnedRules>,
) -> ApiResult<HttpResponse> {
    store(&shared, true, (Seen::default(), exact), move |rules_max| {
        Checked::list(scope, &sets, rules_max)
    })
    .await
}

async fn replace(
    shared: Data<Shared>,
    scope: Scope,
    name: String,
    (seen, exact): (Seen, ExactQuery),
    set: OwnedRules,
) -> ApiResult<HttpResponse> {
    store(&shared, false, (seen, exact), move |rules_max| {
        Ok(vec![Checked::one(scope, &set, Some(&name), rules_max)?])
    })
    .await
}

async fn replace_all(
    shared: Data<Shared>,
    seen: Seen,
    Body(body): Body<Value>,
) -> ApiResult<HttpResponse> {
    let sets = if body.is_array() { body::rows(body)? } else { vec![body::checked(body)?] };
    let [set] = <[OwnedRules; 1]>::try_from(sets)
        .map_err(|_| ApiError::bad_request("The body: expected one object with all rules"))?;
    replace(shared, Scope::All, String::new(), (seen, ExactQuery::default()), set).await
}

/// Stores rule sets in one Raft entry. `check` validates them, given the value of `max_rules`. `seen`
/// refers to the first set.
async fn store(
    shared: &Shared,
    create_only: bool,
    (seen, exact): (Seen, ExactQuery),
    check: impl FnOnce(u32) -> Result<Vec<Checked>, String> + Send + 'static,
) -> ApiResult<HttpResponse> {
    let database = shared.node.access_rules().database.ok_or_else(|| {
        ApiError::bad_request(
            "The rules would have no effect; enable built_in_database in `authorization.sources`",
        )
    })?;
    let invalid = |why| ApiError::bad_request(format!("Field {why}"));
    let sets = blocking(move || check(database.max_rules).map_err(invalid)).await?;
    shared.node.get(|state| check_can_store(state, &sets, create_only, exact))?;
    let mut warnings = sets.iter().flat_map(|set| &set.warnings);
    if let Some(first) = warnings.next() {
        tracing::warn!(?first, more = warnings.count(), "an access rule is probably mistaken");
    }
    let Some(first) = sets.first() else { return Ok(HttpResponse::NoContent().finish()) };
    let subject = (WHAT, Subject::Record(AccessKind::Acl, first.name.as_str().into()));
    let names = Vec::from_iter(sets.iter().map(|set| set.name.clone()));
    let commands = sets.into_iter().map(|set| set.put(create_only)).collect();
    let replies = seen.commit(&*shared.node, subject, commands).await?.replies;
    enforce(shared).await;
    let mut response = HttpResponse::NoContent();
    if let [Reply::Access(AccessReply::Done { revision })] = replies.as_slice() {
        response.insert_header(etag(*revision));
    }
    match names.iter().zip(replies).find(|(_, it)| *it == Reply::Access(AccessReply::AlreadyExists))
    {
        Some((name, _)) => Err(exists(name, "The names without rules were added")),
        None => Ok(response.finish()),
    }
}

fn check_can_store(
    state: &State,
    sets: &[Checked],
    create_only: bool,
    exact: ExactQuery,
) -> ApiResult<()> {
    let (existing, new): (Vec<_>, Vec<_>) =
        sets.iter().partition(|set| state.access().get(AccessKind::Acl, &set.name).is_some());
    for name in new.iter().filter_map(|set| RuleOwner::parse(&set.name)?.name()) {
        padding::check("The rule set's name", name, exact)?;
    }
    existing.iter().try_for_each(|set| check_is_local(state, &set.name))?;
    match existing.first() {
        Some(set) if create_only => Err(exists(&set.name, "Nothing was changed")),
        _ => check_room(state, new.len()),
    }
}

fn exists(record: &str, result: &str) -> ApiError {
    let name = RuleOwner::parse(record).and_then(RuleOwner::name).unwrap_or(record);
    ApiError::new(
        409,
        "ALREADY_EXISTS",
        format!("Rules for {name:?} already exist; replace them with PUT. {result}"),
    )
}

async fn remove(
    shared: Data<Shared>,
    scope: Scope,
    name: String,
    seen: Seen,
) -> ApiResult<HttpResponse> {
    let record = scope.owner(&name).to_string();
    shared.node.get(|state| check_is_local(state, &record))?;
    let kind = AccessKind::Acl;
    let subject = (WHAT, Subject::Record(kind, record.as_str().into()));
    let delete =
        Command::Access(AccessCommand::Delete { kind, name: record.into(), expected: None });
    match result_of(seen.commit(&*shared.node, subject, vec![delete]).await?) {
        Err(ApiError { status: 404, .. }) if scope == Scope::All => {}
        Err(ApiError { status: 404, .. }) => return Err(not_found(&name)),
        deleted => _ = deleted?,
    }
    enforce(&shared).await;
    Ok(HttpResponse::NoContent().finish())
}

/// Returns once every reachable node enforces the committed rule sets.
pub(super) async fn enforce(shared: &Shared) {
    ask_all(&*shared.node, &Question::EnforceRuleSets).await;
}
