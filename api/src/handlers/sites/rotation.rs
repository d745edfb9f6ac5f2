//! `/rotation`: gives invited sites and clusters new logins and new trust over their links (decision 69).

use actix_web::{HttpResponse, web};
use spanmq_api_model::{FinishRotation, NewRotation, PendingRotation, RotationView};
use spanmq_sites::{SelfSigned, Site, Terms, some_names};
use spanmq_state::command::{AccessReply, ROTATION_LEVEL};
use spanmq_state::{Command, Reply, State, portions};
use spanmq_tls::Source;

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::access::{blocking, propose};
use crate::shared::Shared;
use crate::table::{Table, op};

/// Maximum size of the CA certificates for one site, in base64. It is that of a token.
const AUTHORITIES_BYTES_MAX: usize = 16 << 10;

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        "/rotation",
        op("sites", "Lists the invited sites and clusters that lack new trust or a new login.")
            .json::<RotationView>(200),
        show,
    );
    table.post(
        "/rotation",
        op("sites", "Gives invited sites and clusters new logins, a new key or other CAs.")
            .body::<NewRotation>()
            .json::<RotationView>(200)
            .fails(&[404, 409, 503]),
        begin,
    );
    table.post(
        "/rotation/finish",
        op("sites", "Withdraws the old self-signed certificate, unless somebody still needs it.")
            .body::<FinishRotation>()
            .json::<RotationView>(200)
            .fails(&[409, 503]),
        finish,
    );
}

fn conflict(message: impl Into<String>) -> ApiError {
    ApiError::new(409, "CONFLICT", message.into())
}

/// The invitations that are accepted, or still can be.
fn invited(state: &State) -> impl Iterator<Item = Site> {
    let now_ms = spanmq_mqtt::unix_ms();
    Site::all(state).filter(move |it| it.accepted_ms.is_some() || now_ms < it.expires_ms)
}

async fn show(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    let state = shared.node.get(State::clone);
    let view = move || {
        let own = SelfSigned::find(&state);
        let row = |site: Site| PendingRotation {
            kind: if site.terms.is_cluster { "cluster" } else { "site" }.to_owned(),
            lacks: if site.lacks_trust(own.as_ref()) { "trust" } else { "login" }.to_owned(),
            accepted: site.accepted_ms.is_some(),
            name: site.name,
        };
        let pending =
            invited(&state).filter(|it| it.needs_renewal(own.as_ref())).map(row).collect();
        let authorities = own.as_ref().map(SelfSigned::authorities).unwrap_or_default();
        let certificates = Terms { authorities, ..Terms::default() }.fingerprints();
        Ok(RotationView { certificates, pending })
    };
    Ok(HttpResponse::Ok().json(blocking(view).await?))
}

async fn begin(shared: web::Data<Shared>, Body(new): Body<NewRotation>) -> ApiResult<HttpResponse> {
    shared.node.barrier().await?;
    let state = shared.node.get(State::clone);
    if let Some(node) = state.cluster().member_below(ROTATION_LEVEL) {
        return Err(conflict(format!("Node {node} does not support rotations; upgrade it first")));
    }
    let commands = blocking(move || match new.new_key {
        true => Ok(vec![new_key(&state, &new)?]),
        false => {
            Ok(Vec::from_iter(renewed(&state, &new)?.iter().map(|it| Command::Access(it.put()))))
        }
    });
    for portion in portions(commands.await?) {
        let is_done = |it: &Reply| matches!(it, Reply::Access(AccessReply::Done { .. }));
        if !shared.node.propose(portion).await?.replies.iter().all(is_done) {
            return Err(conflict("A site or the certificate was changed meanwhile; try again"));
        }
    }
    show(shared).await
}

fn new_key(state: &State, new: &NewRotation) -> ApiResult<Command> {
    if !new.names.is_empty() || new.cacert.is_some() {
        return Err(ApiError::bad_request("new_key: it cannot be combined with names or cacert"));
    }
    let own = SelfSigned::find(state);
    let own = own.ok_or_else(|| conflict("This cluster has no self-signed certificate"))?;
    if own.is_rotating() {
        return Err(conflict(
            "The last new key is still being sent; run `link rotate --finish` first",
        ));
    }
    let newer = SelfSigned::generate().map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(Command::Access(own.followed_by(newer).put(SelfSigned::revision(state))))
}

/// The records of the chosen sites and clusters, each marked for its renewal.
fn renewed(state: &State, NewRotation { names, cacert, .. }: &NewRotation) -> ApiResult<Vec<Site>> {
    let mut unknown = std::collections::BTreeSet::from_iter(names.iter().map(String::as_str));
    let wanted = unknown.clone();
    let sites = invited(state).filter(|it| names.is_empty() || wanted.contains(it.name.as_str()));
    let mut sites = Vec::from_iter(sites.inspect(|it| _ = unknown.remove(it.name.as_str())));
    if !unknown.is_empty() {
        return Err(ApiError::not_found(format!(
            "Not invited: {}",
            some_names(unknown.into_iter())
        )));
    }
    let Some(pem) = cacert else {
        return Ok(sites.into_iter().map(Site::rotating_login).collect());
    };
    let certificates = spanmq_tls::certificates(Source::Text(pem))
        .map_err(|error| ApiError::bad_request(format!("cacert: {}", error.problem)))?;
    if certificates.iter().map(|it| it.len() * 4 / 3).sum::<usize>() > AUTHORITIES_BYTES_MAX {
        return Err(ApiError::bad_request("cacert: too large; give only the CAs of this cluster"));
    }
    let count = sites.len();
    sites.retain(|it| !it.terms.plaintext && !it.terms.is_pinned());
    if sites.is_empty() || !names.is_empty() && sites.len() < count {
        return Err(conflict(
            "Those that pin the self-signed certificate or have no TLS need no CA; leave them out",
        ));
    }
    Ok(sites.into_iter().map(|it| it.rotating_trust(&certificates, names.is_empty())).collect())
}

async fn finish(shared: web::Data<Shared>, body: Body<FinishRotation>) -> ApiResult<HttpResponse> {
    shared.node.barrier().await?;
    let (state, is_forced) = (shared.node.get(State::clone), body.0.force);
    let command = blocking(move || {
        let own = SelfSigned::find(&state).filter(SelfSigned::is_rotating);
        let own = own.ok_or_else(|| conflict("There is no old certificate to withdraw"))?;
        let lacking =
            invited(&state).filter(|it| it.terms.is_pinned() && it.lacks_trust(Some(&own)));
        let names = Vec::from_iter(lacking.map(|it| it.name));
        if !names.is_empty() && !is_forced {
            return Err(conflict(format!(
                "These lack the new certificate and would be locked out: {}. Wait until they connect, \
                 upgrade those before 0.5.0, revoke them, or use --force",
                some_names(names.iter().map(String::as_str))
            )));
        }
        Ok(own.finished().put(SelfSigned::revision(&state)))
    });
    propose(&*shared.node, command.await?).await?;
    show(shared).await
}
