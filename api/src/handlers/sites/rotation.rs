//! `/rotation`: gives invited sites and clusters new logins and new trust over their links (decision 69).

use std::collections::BTreeSet;
use std::sync::Arc;

use actix_web::{HttpResponse, web};
use rustls::pki_types::CertificateDer;
use spanmq_api_model::{FinishRotation, NewRotation, PendingRotation, RotationView};
use spanmq_sites::{SelfSigned, Site, Terms, some_names};
use spanmq_state::command::{AccessCommand, AccessReply};
use spanmq_state::{Command, Reply, State, portions};
use spanmq_tls::Source;

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::access::{blocking, propose};
use crate::shared::Shared;
use crate::table::{Table, op};

/// Maximum size of the CA certificates for one site, in base64. It is that of a token.
const AUTHORITIES_BYTES_MAX: usize = 16 << 10;
/// How often a rotation tries to store a record that others keep changing.
const ATTEMPTS_MAX: usize = 5;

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
    Site::all(state).filter(move |it| !it.has_lapsed(now_ms))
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
    if new.new_key {
        propose(&*shared.node, blocking(move || new_key(&state, &new)).await?).await?;
    } else {
        let change = blocking(move || Change::checked(&state, new)).await?;
        store(&shared, Arc::new(change)).await?;
    }
    show(shared).await
}

/// Stores the change in each record. That is one compare-and-set per record, so it reads again those that
/// were written meanwhile, for example by a site that logs in.
async fn store(shared: &Shared, change: Arc<Change>) -> ApiResult<()> {
    let (mut done, mut failed) = (BTreeSet::new(), Vec::new());
    for _ in 0..ATTEMPTS_MAX {
        let (state, change) = (shared.node.get(State::clone), change.clone());
        let mut sites = blocking(move || Ok(change.records(&state))).await?;
        sites.retain(|it| !done.contains(&it.record_name()));
        let (commands, mut replies) =
            (Vec::from_iter(sites.iter().map(|it| Command::Access(it.put()))), Vec::new());
        for portion in portions(commands) {
            replies.extend(shared.node.propose(portion).await?.replies);
        }
        failed.clear();
        for (site, reply) in sites.into_iter().zip(replies) {
            match reply {
                Reply::Access(AccessReply::Done { .. }) => _ = done.insert(site.record_name()),
                _ => failed.push(site.name),
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        shared.node.barrier().await?;
    }
    Err(conflict(format!(
        "The rotation has begun for all but these, which keep being changed: {}. Repeat it",
        some_names(failed.iter().map(String::as_str))
    )))
}

fn new_key(state: &State, new: &NewRotation) -> ApiResult<AccessCommand> {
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
    Ok(own.followed_by(newer).put(SelfSigned::revision(state)))
}

/// New logins or new CAs for invited sites and clusters.
struct Change {
    /// Empty for all.
    names: BTreeSet<String>,
    /// `None` for new logins.
    authorities: Option<Vec<CertificateDer<'static>>>,
}

impl Change {
    fn checked(state: &State, NewRotation { names, cacert, .. }: NewRotation) -> ApiResult<Self> {
        let names = BTreeSet::from_iter(names);
        let named = Vec::from_iter(invited(state).filter(|it| names.contains(&it.name)));
        let mut unknown = BTreeSet::from_iter(names.iter().map(String::as_str));
        named.iter().for_each(|it| _ = unknown.remove(it.name.as_str()));
        if !unknown.is_empty() {
            let names = some_names(unknown.into_iter());
            return Err(ApiError::not_found(format!("Not invited: {names}")));
        }
        let Some(pem) = cacert else { return Ok(Self { names, authorities: None }) };
        let certificates = spanmq_tls::certificates(Source::Text(&pem))
            .map_err(|error| ApiError::bad_request(format!("cacert: {}", error.problem)))?;
        if certificates.iter().map(|it| it.len() * 4 / 3).sum::<usize>() > AUTHORITIES_BYTES_MAX {
            return Err(ApiError::bad_request(
                "cacert: too large; give only the CAs of this cluster",
            ));
        }
        let change = Self { names, authorities: Some(certificates) };
        let concerns = |site: &Site| change.concerns(site);
        if !named.iter().all(concerns) || !Site::all(state).any(|it| concerns(&it)) {
            return Err(conflict(
                "Those that pin the self-signed certificate or have no TLS need no CA; leave them \
                 out. Those that trust their system's roots get one only if you name them",
            ));
        }
        Ok(change)
    }

    /// New CAs also go into expired invitations, whose trust passes to the tokens that replace them.
    fn concerns(&self, Site { name, terms, accepted_ms, .. }: &Site) -> bool {
        let is_named = self.names.contains(name);
        let fits = match self.authorities {
            None => accepted_ms.is_some(),
            Some(_) if terms.plaintext || terms.is_pinned() => false,
            Some(_) => is_named || !terms.authorities.is_empty(),
        };
        fits && (is_named || self.names.is_empty())
    }

    /// The records that this concerns, each marked for its renewal.
    fn records(&self, state: &State) -> Vec<Site> {
        let changed = |site: Site| match &self.authorities {
            Some(certificates) => site.rotating_trust(certificates, self.names.is_empty()),
            None => site.rotating_login(),
        };
        Site::all(state).filter(|it| self.concerns(it)).map(changed).collect()
    }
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
