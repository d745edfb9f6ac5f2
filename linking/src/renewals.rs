//! Sends invited sites and clusters the renewals of their trust and logins, and applies those that this
//! cluster receives (decision 69).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use spanmq_link_protocol::control::{Control, Renewal};
use spanmq_link_protocol::topics::site_control;
use spanmq_sites::{Invitee, SelfSigned, Site, renewed_link};
use spanmq_state::command::LinkCommand;
use spanmq_state::{Command, State};
use spanmq_tls::Source;

use crate::client::{Login, dial};
use crate::context::Common;
use crate::probe::LIMIT;
use crate::spec::link_spec;

const PERIOD: Duration = Duration::from_secs(1);
/// The pause after a reading of all records is this multiple of its duration, which bounds its CPU use.
const PAUSE_FACTOR: u32 = 10;
/// Maximum number of renewals that a node sends in one round. Each causes a reconnect.
const ROUND_MAX: usize = 25;
/// The pause before a renewal is repeated on one connection. It doubles, because a site that refuses
/// a renewal does not answer.
const REPEAT_PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(86_400));

/// The last sending of a renewal.
struct Sent {
    renewal: Renewal,
    connection: u64,
    at: Instant,
    pause: Duration,
}

/// The renewals that are due, by login.
fn due(state: &State) -> HashMap<String, Renewal> {
    let own = SelfSigned::find(state);
    let of_site = |it: Site| Some((it.terms.invitee().login(&it.name), it.renewal(own.as_ref())?));
    Site::all(state).filter_map(of_site).collect()
}

/// Sends the renewals that are due, until the node stops. `connection_of` identifies a site's connection.
pub(crate) async fn send(common: Common, connection_of: impl Fn(&str) -> Option<u64>) {
    let (mut seen, mut all, mut sent) = (None, HashMap::new(), HashMap::<String, Sent>::new());
    loop {
        let (began, digest) = (Instant::now(), common.ports.cluster.get(|it| it.access().digest()));
        if seen.replace(digest) != Some(digest) {
            let state = common.ports.cluster.get(State::clone);
            all = spanmq_host::spawn_blocking(move || due(&state)).await.unwrap_or_default();
            sent.retain(|login, it| all.get(login) == Some(&it.renewal));
        }
        let send_if_due = |(login, renewal): (&String, &Renewal)| {
            let (invitee, name) = Invitee::of_login(login)?;
            let connection = if invitee == Invitee::Site { connection_of(name)? } else { 0 };
            let pause = match sent.get(login).filter(|it| it.connection == connection) {
                Some(last) if last.at.elapsed() < last.pause => return None,
                Some(last) => REPEAT_PAUSES.1.min(last.pause * 2),
                None => REPEAT_PAUSES.0,
            };
            let payload = Control::Renew(renewal.clone()).encode();
            if invitee == Invitee::Site {
                drop(common.ports.publish.answer(site_control(name), Bytes::new(), payload.into()));
            } else if common.registry.get(name)?.control.send(payload).is_err() {
                return None;
            }
            let last = Sent { renewal: renewal.clone(), connection, at: Instant::now(), pause };
            sent.insert(login.clone(), last);
            Some(())
        };
        all.iter().filter_map(send_if_due).take(ROUND_MAX).for_each(drop);
        tokio::time::sleep(PERIOD.max(began.elapsed() * PAUSE_FACTOR)).await;
    }
}

/// Starts to apply the renewals that links have received. Call it on an actor's thread.
pub(crate) fn take_up(common: &Common) {
    for state in common.registry.all() {
        let Some(renewal) = state.renewal.lock().take() else { continue };
        let (common, config) = (common.clone(), state.entry.read().config.clone());
        actix::spawn(async move {
            let (link, setting) = (config.name.as_str(), config.ssl.cacertfile.clone());
            let read = move || spanmq_tls::certificates(Source::of(&setting?)).ok();
            let installed =
                spanmq_host::spawn_blocking(read).await.ok().flatten().unwrap_or_default();
            let mut result = apply(&common, link, &renewal, &installed).await;
            if let (Err(error), Some(login)) = (&result, renewal.login_only()) {
                tracing::warn!(link, error, "the link keeps its trusted certificates");
                result = apply(&common, link, &login, &installed).await;
            }
            if let Err(error) = result {
                tracing::warn!(
                    link,
                    error,
                    "the link keeps its login and its trusted certificates"
                );
            }
        });
    }
}

/// Stores the link with a new login, which restarts it. `installed` are its present CA certificates.
async fn apply(
    common: &Common,
    name: &str,
    renewal: &Renewal,
    installed: &[CertificateDer<'static>],
) -> Result<(), String> {
    let renewed = common
        .ports
        .cluster
        .get(|it| renewed_link(it, name, renewal, installed, rand::random()))?;
    let Some((link, revision)) = renewed else { return Ok(()) };
    let (link, has_new_trust) = (Arc::new(link), renewal.authorities.is_some());
    if has_new_trust {
        // Never take certificates with which the link could not connect again.
        let login = Login::link_protocol(&link, Arc::default(), String::new()).within(LIMIT);
        let failed =
            |it: crate::client::Failed| format!("with the new certificates: {}", it.reason);
        dial(&login).await.map_err(failed)?;
    }
    let update = LinkCommand::Update { spec: link_spec(&link), expected: Some(revision) };
    let stored = common.ports.learnt.propose(vec![Command::Link(update)]).await;
    stored.map_err(|_| "this cluster cannot store it now")?;
    tracing::info!(link = name, has_new_trust, "the remote has asked for a new login");
    Ok(())
}
