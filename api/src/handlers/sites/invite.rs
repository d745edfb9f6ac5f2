//! `POST /sites`: invites a site. [`issue`] completes the requested settings with this cluster's
//! addresses and CA certificates, and also serves the invitations for cluster links.

use actix_web::{HttpResponse, web};
use rustls::pki_types::CertificateDer;
use spanmq_api_model::{IssuedInvitation, NewInvitation, SiteTrust};
use spanmq_link_protocol::config::{Region, Servers};
use spanmq_sites::{Identity, Invitation, Invitee, SelfSigned, Site, Terms};
use spanmq_state::State;
use spanmq_tls::Source;

use super::SITES_MAX;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::ports::NoQuorum;
use crate::revisions::Seen;
use crate::shared::Shared;

const DAY_S: u64 = 86_400;
const VALID_MAX_S: u64 = 3_653 * DAY_S;
const NO_TLS: &str = "This cluster has no TLS listener. Start its nodes with --listen-mqtts 8883, add one \
                      under listeners.ssl, give the address and CA of a TLS proxy (--server, --hub-ca), \
                      or do without TLS (--trust plaintext)";

pub(super) async fn invite(
    shared: web::Data<Shared>,
    seen: Seen,
    body: Body<NewInvitation>,
) -> ApiResult<HttpResponse> {
    let (invitation, site) = issue(&shared, Invitee::Site, body.0, Region::default(), seen).await?;
    let site = super::view(site, None, None, &shared.node.get(State::clone));
    let issued = IssuedInvitation { token: invitation.reveal(), site };
    Ok(HttpResponse::Created().insert_header(("cache-control", "no-store")).json(issued))
}

/// Issues an invitation, and stores its record.
pub(crate) async fn issue(
    shared: &Shared,
    invitee: Invitee,
    new: NewInvitation,
    region: Region,
    seen: Seen,
) -> ApiResult<(Invitation, Site)> {
    let state = shared.node.get(State::clone);
    let valid_s = new.valid_s.unwrap_or(DAY_S);
    if !(1..=VALID_MAX_S).contains(&valid_s) {
        return Err(ApiError::bad_request("valid_s: use between one second and ten years"));
    }
    let previous = Site::of(&state, invitee, &new.name);
    seen.check("invitation", previous.as_ref().and_then(|it| it.edit_revision).unwrap_or(0))?;
    check_can_invite(&state, invitee, &new, previous.is_some())?;
    let terms = terms(shared, &state, new.clone(), previous.as_ref()).await?;
    let terms = Terms { is_cluster: invitee == Invitee::Cluster, region, ..terms };
    let now_ms = spanmq_mqtt::unix_ms();
    // Date the new invitation after the site's previous one, even if that was issued by a node
    // whose clock is ahead.
    let issued_ms = previous.as_ref().map_or(now_ms, |previous| now_ms.max(previous.issued_ms + 1));
    let hub = Identity::of(&state).ok_or(NoQuorum)?;
    let invitation = Invitation::issue(&hub, &new.name, terms, issued_ms, rand::random())
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let site = Site::new(&invitation, now_ms + valid_s * 1_000, previous.as_ref());
    let mut site = site.in_rotation(&state, previous.as_ref().filter(|_| keeps_trust(&new)));
    // While a clone of the state exists, a write copies all access records.
    drop(state);
    site.edit_revision = Some(crate::handlers::access::propose(&*shared.node, site.put()).await?);
    if previous.is_some() && invitee == Invitee::Site {
        super::disconnect(shared, &new.name, false).await;
    }
    Ok((invitation, site))
}

fn check_can_invite(
    state: &State,
    invitee: Invitee,
    new: &NewInvitation,
    exists: bool,
) -> ApiResult<()> {
    if exists && !new.replace {
        let message = format!(
            "{} {} is already invited; --replace issues a new token and revokes the old one",
            if invitee == Invitee::Site { "Site" } else { "Cluster" },
            new.name
        );
        return Err(ApiError::new(409, "ALREADY_EXISTS", message));
    }
    if !exists && Site::names_of(state, invitee).count() >= SITES_MAX {
        let message = format!("This hub has {SITES_MAX} sites; revoke one first");
        return Err(ApiError::new(409, "CONFLICT", message));
    }
    Ok(())
}

/// Whether a request that replaces an invitation leaves its trust as it is.
fn keeps_trust(new: &NewInvitation) -> bool {
    new.trust.is_none() && new.cacert.is_none()
}

async fn terms(
    shared: &Shared,
    state: &State,
    new: NewInvitation,
    previous: Option<&Site>,
) -> ApiResult<Terms> {
    if new.trust.is_some() && new.cacert.is_some() {
        return Err(ApiError::bad_request("trust, cacert: give only one of them"));
    }
    let keeps_trust = previous.is_some() && keeps_trust(&new);
    let old = previous.map(|site| site.terms.clone()).unwrap_or_default();
    let plaintext =
        if keeps_trust { old.plaintext } else { new.trust == Some(SiteTrust::Plaintext) };
    let server = match new.server {
        Some(server) => server,
        None if previous.is_some() && plaintext == old.plaintext => old.server,
        None => own_addresses(state, plaintext)?,
    };
    let mut terms = Terms {
        server,
        plaintext,
        to_site: new.to_site.unwrap_or(old.to_site),
        from_site: new.from_site.unwrap_or(old.from_site),
        ceiling: new.ceiling.map_or(old.ceiling, super::site_topics),
        prefix: new.prefix.unwrap_or(old.prefix),
        sync_retained: new.sync_retained.unwrap_or(old.sync_retained),
        on_demand: new.on_demand.unwrap_or(old.on_demand),
        state_topic: new.state_topic.unwrap_or(old.state_topic),
        max_age_s: new.max_age_s.or(old.max_age_s).filter(|it| *it > 0),
        allow_trace: new.allow_trace.unwrap_or(old.allow_trace),
        ..Terms::default()
    };
    match (new.cacert, new.trust) {
        _ if keeps_trust => {
            let own = SelfSigned::find(state);
            terms.authorities =
                previous.map(|it| it.replacing_authorities(own.as_ref())).unwrap_or_default();
            terms.server_name = old.server_name;
        }
        (Some(pem), _) => {
            let roots = spanmq_tls::certificates(Source::Text(&pem))
                .map_err(|error| ApiError::bad_request(format!("cacert: {}", error.problem)))?;
            terms.trust(&roots);
        }
        (None, None | Some(SiteTrust::Listener)) => {
            trust_listener(shared, state, &mut terms).await?
        }
        (None, Some(SiteTrust::System | SiteTrust::Plaintext)) => {}
    }
    // The trust that a replacement names is exact, so that it can drop a leaked root at once.
    if previous.is_none() {
        terms.join_rotation(state, spanmq_mqtt::unix_ms());
    }
    Ok(terms)
}

fn own_addresses(state: &State, plaintext: bool) -> ApiResult<String> {
    let all = crate::addresses::of_members(state);
    let addresses = if plaintext { all.tcp } else { all.tls };
    match (addresses.is_empty(), plaintext) {
        (false, _) => Ok(addresses.join(",")),
        (true, true) => Err(ApiError::bad_request("server: give the hub's address for the site")),
        (true, false) => Err(ApiError::bad_request(NO_TLS)),
    }
}

/// Makes `terms` trust the CA of a listener, or else pin the cluster's self-signed certificates.
async fn trust_listener(shared: &Shared, state: &State, terms: &mut Terms) -> ApiResult<()> {
    let servers = Servers::parse(&terms.server)
        .map_err(|_| ApiError::bad_request("server: use HOST:PORT, several separated by commas"))?;
    let listeners = Vec::from_iter(shared.node.broker().listeners().map(|(it, _)| it));
    let is_self_signed = listeners.iter().any(|it| {
        it.transport.tls().is_some_and(|tls| tls.files.certificate.is_none())
            && servers.addresses().iter().any(|address| address.port == it.bind.port())
    });
    let has_tls = listeners.iter().any(|it| it.transport.tls().is_some());
    let roots = listener_roots(shared, &servers).await;
    match SelfSigned::find(state).filter(|_| has_tls && (is_self_signed || roots.is_err())) {
        Some(own) => {
            terms.authorities = own.authorities();
            terms.server_name = Some(spanmq_tls::CLUSTER_NAME.to_owned());
        }
        None => terms.trust(&roots?),
    }
    Ok(())
}

/// The root CAs that an invited site must trust: those of this node's listener certificates that
/// are valid for at least one address in `servers`. The other addresses may belong to other members.
async fn listener_roots(
    shared: &Shared,
    servers: &Servers,
) -> ApiResult<Vec<CertificateDer<'static>>> {
    let hosts: Vec<_> = servers.addresses().iter().map(|address| address.host.clone()).collect();
    let served: Vec<_> = shared.node.broker().certificates().collect();
    let reading = web::block(move || served.iter().map(|one| one.trust_anchor(&hosts)).collect());
    let found: Vec<_> = reading.await.map_err(|error| ApiError::internal(error.to_string()))?;
    let mut roots: Vec<_> = found.iter().flatten().cloned().collect();
    roots.dedup();
    if !roots.is_empty() {
        return Ok(roots);
    }
    Err(ApiError::bad_request(match found.into_iter().find_map(Result::err) {
        None => NO_TLS.to_owned(),
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            "The root CA of the hub's certificate is in neither certfile nor cacertfile of its \
             listener. Give it with --hub-ca, or use --trust system for a public CA"
                .to_owned()
        }
        Some(error) => format!(
            "A site that connects to {} would reject the hub: {}. Correct --server or the \
             certificate; behind a TLS proxy, give its CA with --hub-ca",
            servers.as_text(),
            spanmq_tls::explain(&error)
        ),
    }))
}
