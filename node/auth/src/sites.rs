//! Authenticates invited sites and clusters, and disconnects those whose invitation is no longer valid.

use std::collections::HashSet;
use std::time::Duration;

use spanmq_mqtt::ports::{Authenticated, Credentials};
use spanmq_mqtt::query::ClientQuery;
use spanmq_mqtt::{BrokerHandle, unix_ms};
use spanmq_raft::RaftNode;
use spanmq_reason_code::ReasonCode;
use spanmq_sites::{Identity, Invitee, LoginDecision, Password, Site};
use spanmq_state::{Command, State};
use tokio::sync::Semaphore;

/// Limits the site logins that wait for the leader. Unauthenticated clients can trigger these, so
/// further ones are refused as busy.
static PENDING_LOGINS: Semaphore = Semaphore::const_new(256);
const SWEEP_PERIOD: Duration = Duration::from_secs(2);
/// How many times connected sites are checked for a revoked or replaced invitation after the
/// invitations change. The checks continue long enough to catch a CONNECT that was authenticated
/// just before the change.
const SWEEPS: u32 = 7;

/// Whether a client uses a name that is reserved for sites. Such a client bypasses all other
/// authenticators.
pub(crate) fn is_site(credentials: &Credentials) -> bool {
    let names = [Some(&credentials.client_id), credentials.username.as_ref()];
    names.into_iter().flatten().any(|name| Invitee::of_login(name).is_some())
}

pub(crate) async fn authenticate(raft: RaftNode, credentials: Credentials) -> Authenticated {
    let password = credentials.password.as_deref().and_then(Password::parse);
    let Some((name, password)) = Invitee::of_login(&credentials.client_id).zip(password) else {
        let [site, cluster] = Invitee::ALL.map(Invitee::login_prefix);
        let why = format!(
            "names that begin with {site} are reserved for invited sites, and {cluster} for invited clusters"
        );
        return Authenticated::DeniedBecause(ReasonCode::BAD_USER_NAME_OR_PASSWORD, why);
    };
    admit(&raft, name, &password)
        .await
        .unwrap_or(Authenticated::Denied(ReasonCode::SERVER_UNAVAILABLE))
}

/// Authenticates a site. Returns `None` if the cluster cannot decide at the moment.
async fn admit(
    raft: &RaftNode,
    (invitee, name): (Invitee, &str),
    password: &Password<'_>,
) -> Option<Authenticated> {
    let decide = || {
        let state = raft.state();
        Some(LoginDecision::of(
            &Identity::of(&state)?,
            Site::of(&state, invitee, name),
            password,
            unix_ms(),
        ))
    };
    if let LoginDecision::Admit(site) = decide()? {
        return granted(&site);
    }
    let Ok(_turn) = PENDING_LOGINS.try_acquire() else {
        return Some(Authenticated::Denied(ReasonCode::SERVER_BUSY));
    };
    // Catch up with the leader: another member may have just issued the invitation.
    raft.read_barrier().await.ok()?;
    if let LoginDecision::Bind(site) = decide()? {
        // Record that this site has accepted the invitation. The write is a compare-and-set, so if
        // two sites use the same invitation, only the first succeeds.
        raft.propose(vec![Command::Access(site.put())]).await.ok()?;
    }
    match decide()? {
        LoginDecision::Admit(site) => {
            match invitee {
                _ if site.renewed_ms().is_some() => {
                    tracing::info!(name, "an invited login is renewed")
                }
                Invitee::Site => tracing::info!(site = name, "a site has accepted its invitation"),
                Invitee::Cluster => {
                    tracing::info!(cluster = name, "an invited cluster has logged in")
                }
            }
            granted(&site)
        }
        LoginDecision::Refuse(refusal) => {
            Some(Authenticated::DeniedWithReasonString(refusal.word()))
        }
        LoginDecision::Bind(_) => None,
    }
}

fn granted(site: &Site) -> Option<Authenticated> {
    let username = site.terms.invitee().login(&site.name);
    Some(Authenticated::Granted {
        principal: format!("site:user:{username}").into(),
        is_superuser: false,
        username: Some(username.into()),
        grant: site.admitted().grant(&site.name)?.into(),
    })
}

/// Ends the sessions of revoked sites, and connections that were made with a replaced invitation.
pub(crate) async fn sweep(raft: RaftNode, broker: BrokerHandle) {
    let (mut issued, mut seen, mut sweeps) = (HashSet::new(), 0, SWEEPS);
    loop {
        let digest = raft.state().access().digest();
        if std::mem::replace(&mut seen, digest) != digest {
            let state = State::clone(&raft.state());
            let now = Site::all(&state).map(|it| (it.record_name(), valid_from_ms(&it))).collect();
            if issued != now {
                (issued, sweeps) = (now, SWEEPS);
            }
        }
        if sweeps > 0 && disconnect(&raft, &broker).await.is_some() {
            sweeps -= 1;
        }
        tokio::time::sleep(SWEEP_PERIOD).await;
    }
}

/// Earlier connections have the rights or the key from before a change.
fn valid_from_ms(site: &Site) -> u64 {
    site.edited_ms.max(site.withdrawn_ms).max(site.renewed_ms()).unwrap_or(site.issued_ms)
}

/// Disconnects the sites on this node whose invitation was revoked, replaced or changed. Returns `None`
/// without a quorum.
async fn disconnect(raft: &RaftNode, broker: &BrokerHandle) -> Option<()> {
    let mut clients = Vec::new();
    for invitee in Invitee::ALL {
        let like_client_id = Some(invitee.login_prefix().into());
        clients
            .extend(broker.clients(ClientQuery { like_client_id, ..ClientQuery::default() }).await);
    }
    if !clients.is_empty() {
        // Catch up with the leader first. A lagging node could mistake a newly invited site for a
        // revoked one, and discard its session and queued messages.
        raft.read_barrier().await.ok()?;
    }
    for client in clients {
        let Some((invitee, name)) = Invitee::of_login(&client.client_id) else { continue };
        let site = Site::of(&raft.state(), invitee, name);
        let is_void = site.as_ref().is_none_or(|site| {
            client
                .connected_at_ms
                .is_some_and(|at| site.accepted_ms.is_none() || at < valid_from_ms(site))
        });
        if is_void {
            broker.kick(client.client_id, site.is_none()).await;
        }
    }
    Some(())
}
