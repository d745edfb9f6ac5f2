//! A node's access control and client authentication. Authorization is in `authorize`.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use spanmq_access::{Action, ClientInfo, Decision, HashScheme, LoginIdentity, Scratch, User};
use spanmq_api::ports::{
    AccessSetup, AuthServiceView, HashWork, PasswordSetup, PasswordsView, RulesView,
};
use spanmq_config::{Config, DenyAction, KeyPath};
use spanmq_mqtt::mountpoint;
use spanmq_mqtt::ports::{Authenticate, Authenticated, BoxFuture, Client, Credentials, Standing};
use spanmq_mqtt::query::is_link_id;
use spanmq_raft::RaftNode;
use spanmq_reason_code::ReasonCode;
use spanmq_state::{NodeId, Revision, State, deleted_users, leniency};
use tokio::sync::{Notify, watch};

use super::auth_result::AuthResult;
use super::bans::{Bans, Who};
use super::chain::{self, ChainStats, External};
use super::file_changes::FileChanges;
use super::logins::{Claim, Logins, Replicated};
use super::passwords::{Busy, Check, Passwords};
use super::rules::Rules;
use super::sites;

/// Interval between checks for whether a JWKS refresh is due.
const KEYS_PERIOD: Duration = Duration::from_secs(1);

/// The authentication, authorization and ban state of one node.
pub struct Access {
    pub(crate) logins: ArcSwap<Logins>,
    stats: ChainStats,
    pub(crate) file_changes: FileChanges,
    pub(crate) passwords: Passwords,
    pub(crate) bans: Arc<Bans>,
    /// The authorization rules.
    pub(crate) rules: Rules,
    /// The rule sets of all log entries below this index are enforced.
    pub(crate) enforced: watch::Sender<u64>,
    /// Asks for `enforced` to be brought up to date.
    pub(crate) enforce: Notify,
    /// `authorization.deny_action` at the start, because a reload does not apply it.
    deny_action: DenyAction,
}

impl Access {
    /// Reads the files that `config` names.
    ///
    /// # Errors
    /// The configuration keys whose files are invalid, each with file, line and problem. The node
    /// must not start in that case (A8).
    pub fn load(config: &Config) -> Result<Arc<Self>, Vec<(KeyPath, anyhow::Error)>> {
        let stats = ChainStats::default();
        match (Logins::load(config, &stats), Rules::load(config)) {
            (Ok(logins), Ok(rules)) => Ok(Arc::new(Self {
                logins: ArcSwap::from_pointee(logins),
                file_changes: FileChanges::default(),
                passwords: Passwords::new(),
                bans: Arc::new(Bans::new(&config.flapping_detect)),
                rules,
                enforced: watch::Sender::new(0),
                enforce: Notify::new(),
                deny_action: config.authorization.deny_action,
                stats,
            })),
            (logins, rules) => {
                let logins = logins.err().map(|error| (KeyPath::of("authentication"), error));
                let rules = rules.err().map(|error| (KeyPath::of("authorization.sources"), error));
                Err(logins.into_iter().chain(rules).collect())
            }
        }
    }

    /// Reloads the users and rules, and returns the number of rules. Only removed users are disconnected.
    ///
    /// # Errors
    /// Same as [`Access::load`]. The previous users and rules stay in effect.
    pub fn reload(&self, config: &Config) -> anyhow::Result<Option<usize>> {
        let logins = Logins::load(config, &self.stats)?;
        for former in self.logins.load().external.iter().filter_map(External::tokens) {
            logins
                .external
                .iter()
                .filter_map(External::tokens)
                .for_each(|new| new.inherit_keys(former));
        }
        let rules = self.rules.reload(config)?;
        let former = self.logins.swap(Arc::new(logins));
        self.file_changes.note(&former, &self.logins.load());
        for warning in self.rules().warnings {
            tracing::warn!(warning, "an access rule is probably mistaken");
        }
        Ok(rules)
    }

    /// Fetches each JWKS when it is due, until the node stops.
    pub(crate) async fn refresh_keys(self: Arc<Self>) {
        loop {
            for tokens in self.logins.load().external.iter().filter_map(External::tokens) {
                tokio::spawn(tokens.clone().refresh());
            }
            tokio::time::sleep(KEYS_PERIOD).await;
        }
    }

    /// Whether JWTs or HTTP services take part in access control.
    pub(crate) fn has_external_sources(&self) -> bool {
        self.rules.has_services() || !self.logins.load().external.is_empty()
    }

    /// The counters of the HTTP and JWKS services.
    pub fn services(&self) -> Vec<AuthServiceView> {
        vec![
            self.stats.http.view("authentication"),
            self.rules.stats.view("authorization"),
            self.stats.jwks.view("jwks"),
        ]
    }

    /// The counters of the threads that hash and verify passwords.
    pub fn passwords(&self) -> PasswordsView {
        self.passwords.view()
    }

    /// How this node hashes and checks the passwords of MQTT users.
    pub fn password_setup(&self) -> PasswordSetup {
        let logins = self.logins.load();
        PasswordSetup {
            scheme: logins.new_scheme(),
            in_files: logins.slow_hashes.clone(),
            threads: self.passwords.threads_max(),
        }
    }

    /// The authorization rules in force, grouped by their source.
    pub fn rules(&self) -> RulesView {
        self.rules.view()
    }

    /// The authenticators, rule sources and settings in force, without their secrets.
    pub fn setup(&self) -> AccessSetup {
        let (sources, settings) = self.rules.setup(self.deny_action);
        AccessSetup { authenticators: self.logins.load().view.clone(), sources, settings }
    }

    /// Forgets the decisions of HTTP rule sources that the node and its connections have cached.
    pub fn clear_authorization_cache(&self) {
        self.rules.clear_cache();
    }

    /// Whether one of this node's user files lists the user.
    pub fn has_file_user(&self, user_id: &str) -> bool {
        self.file_user_is_superuser(user_id).is_some()
    }

    /// See [`Logins::is_superuser`].
    pub(crate) fn file_user_is_superuser(&self, user_id: &str) -> Option<bool> {
        self.logins.load().is_superuser(user_id)
    }

    /// Runs a job on the threads that hash passwords. The job is dropped if their queue is full.
    pub fn hash(&self, work: HashWork) -> BoxFuture<()> {
        self.passwords.hash(work)
    }

    /// Authorizes an action without asking HTTP services.
    pub fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Decision {
        self.rules.in_force.load().check(&client.subject(), action, topic).into_owned()
    }

    /// The first denial that keeps some messages from an allowed subscription to a plain filter.
    pub fn narrowing(
        &self,
        (client, grant): (&ClientInfo, Option<&spanmq_access::Grant>),
        qos: u8,
        filter: &str,
    ) -> Option<Decision> {
        let rules = self.rules.in_force.load();
        let reader = rules.reader((client.subject(), grant), qos, filter);
        reader.narrowing(filter, false).map(Decision::into_owned)
    }

    /// The scheme of the password hashes that are imported over REST.
    pub fn import_scheme(&self) -> HashScheme {
        self.logins.load().import_scheme()
    }

    /// Reloads the named ban from the replicated state, or all bans if `name` is `None`. May block.
    pub fn update_bans(&self, raft: &RaftNode, name: Option<&str>) {
        self.bans.update(raft, name);
    }

    /// The number of bans that this node enforces at `now_s`.
    #[must_use]
    pub fn active_bans(&self, now_s: u64) -> usize {
        self.bans.active(now_s)
    }
}

/// Implements the broker's authentication and authorization traits.
#[derive(Clone)]
pub struct AccessPort {
    pub(crate) access: Arc<Access>,
    pub(crate) raft: RaftNode,
}

impl Access {
    /// Also returns the Raft index that it has read at. Whatever revokes the user has a later one.
    fn claim(&self, raft: &RaftNode, credentials: &Credentials) -> (Claim, Revision) {
        let state = raft.state();
        (self.logins.load().claim(credentials, &StateAt(&state, raft.id())), state.applied())
    }
}

/// The replicated state, and the node that reads it.
struct StateAt<'a>(&'a State, NodeId);

impl Replicated for StateAt<'_> {
    fn user(&self, name: &str) -> Option<User> {
        spanmq_api::mqtt_user(self.0, name)
    }

    fn has_users(&self) -> bool {
        spanmq_api::has_mqtt_users(self.0)
    }

    fn was_removed(&self, name: &str) -> bool {
        deleted_users::is_deleted(self.0, name)
    }

    fn is_lenient(&self, check: leniency::Check) -> bool {
        leniency::applies(self.0.cluster(), check, self.1)
    }
}

impl AccessPort {
    pub fn new(access: Arc<Access>, raft: RaftNode) -> Self {
        Self { access, raft }
    }

    /// Whether a principal is a built-in superuser.
    pub(crate) fn is_superuser(&self, principal: &str) -> bool {
        mountpoint::split(principal).0.strip_prefix("user:").is_some_and(|name| {
            let of_cluster = || {
                spanmq_api::mqtt_user(&self.raft.state(), name)
                    .is_some_and(|user| user.is_superuser)
            };
            self.access.logins.load().is_superuser(name).unwrap_or_else(of_cluster)
        })
    }

    /// See [`Logins::names_of`].
    pub(crate) fn names_of<'a>(&self, principal: &'a str) -> (Option<&'a str>, Option<&'a str>) {
        self.access.logins.load().names_of(mountpoint::split(principal).0)
    }

    fn log_in(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        let logins = self.access.logins.load();
        match logins.external.is_empty() {
            true => self.by_built_in_users(credentials),
            false => Box::pin(self.clone().by_chain(Arc::clone(&logins), credentials)),
        }
    }

    async fn by_chain(self, logins: Arc<Logins>, credentials: Credentials) -> Authenticated {
        let node = self.raft.id();
        let position = logins.position(&credentials, &StateAt(&self.raft.state(), node));
        let ahead =
            logins.external.partition_point(|one| position.is_none_or(|at| one.number < at));
        let is_strict = !StateAt(&self.raft.state(), node).is_lenient(leniency::Check::Claims);
        match chain::run(&logins.external[..ahead], &credentials, position.is_some(), is_strict)
            .await
        {
            AuthResult::Accepted(mut granted) => {
                if let Authenticated::Granted { principal, .. } = &mut granted
                    && let Some(session) = self.raft.state().sessions().get(&credentials.client_id)
                    && let (stored, _) = mountpoint::split(&session.principal)
                    && chain::keeps_unverified_owner(
                        &logins.external,
                        (principal, stored),
                        is_strict,
                    )
                {
                    *principal = stored.into();
                }
                granted
            }
            AuthResult::Unknown(_) | AuthResult::Failed(..) if position.is_some() => {
                self.by_built_in_users(credentials).await
            }
            AuthResult::Denied(code, why) | AuthResult::Failed(code, why) => {
                Authenticated::DeniedBecause(code, why)
            }
            AuthResult::Unknown(_)
                if credentials.username.is_none() && credentials.password.is_none() =>
            {
                logins.without_login(&credentials, &StateAt(&self.raft.state(), node))
            }
            AuthResult::Unknown(why) => {
                // Check the password although the user is unknown, so that the refusal takes as
                // long as for a wrong password and does not reveal which users exist.
                self.by_built_in_users(credentials).await;
                Authenticated::DeniedBecause(ReasonCode::BAD_USER_NAME_OR_PASSWORD, why)
            }
        }
    }

    /// See [`Logins::former_owner`].
    fn with_former_owner(
        &self,
        credentials: &Credentials,
        mut answer: Authenticated,
    ) -> Authenticated {
        if credentials.cert_subject.is_some()
            && let Authenticated::Allowed { principal, .. } = &mut answer
        {
            let (state, logins) = (self.raft.state(), self.access.logins.load());
            let stored = state.sessions().get(&credentials.client_id);
            let stored = stored.map(|it| mountpoint::split(&it.principal).0);
            if let Some(owner) = logins.former_owner(credentials, principal, stored) {
                *principal = owner;
            }
        }
        answer
    }

    fn by_built_in_users(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        let decided = |answer| -> BoxFuture<Authenticated> { Box::pin(std::future::ready(answer)) };
        let (claim, read_at) = self.access.claim(&self.raft, &credentials);
        let (user, decoy) = match claim {
            Claim::Decided(answer) => return decided(self.with_former_owner(&credentials, answer)),
            Claim::Password { user, decoy } => (user, decoy),
        };
        let password = credentials.password.clone().unwrap_or_default();
        let quick = user.as_ref().filter(|user| user.password.is_quick());
        if let Some(user) = quick
            && user.password.verify(&password, &mut Scratch::default())
        {
            return decided(user.allowed(self.raft.id(), read_at));
        }
        let stored = user.as_ref().filter(|_| quick.is_none()).map(|user| user.password.clone());
        let is_decoy = stored.is_none();
        let Some(hash) = stored.or(decoy) else {
            return decided(Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD));
        };
        let address = credentials.peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
        let name = credentials.username.as_deref().unwrap_or(&credentials.client_id);
        let checking = self.access.passwords.check(Check {
            who: LoginIdentity::new(name, address),
            user_id: user.as_ref().map(|user| user.user_id.clone()).unwrap_or_default(),
            password,
            hash,
            is_decoy,
        });
        let (access, raft) = (self.access.clone(), self.raft.clone());
        Box::pin(async move {
            match (checking.await, user) {
                (Ok(true), Some(user)) => match access.claim(&raft, &credentials).0 {
                    Claim::Password { user: Some(now), .. } if now == user => {
                        user.allowed(raft.id(), read_at)
                    }
                    // Deny the login: the user was removed, or its password changed, during the
                    // check.
                    _ => Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD),
                },
                (Ok(_), _) => Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD),
                (Err(Busy), _) => Authenticated::Denied(ReasonCode::SERVER_BUSY),
            }
        })
    }

    fn admit(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        let Credentials { client_id, username, cert_cn, peer, .. } = &credentials;
        let (username, cert_cn) = (username.as_deref(), cert_cn.as_deref());
        let who = Who { client_id, username, is_unverified: false, cert_cn, peer: *peer };
        if let Some(ban) = self.access.bans.find(&self.raft, who) {
            let banned = Authenticated::DeniedBecause(ReasonCode::BANNED, ban_reason(&ban));
            return Box::pin(std::future::ready(banned));
        }
        if sites::is_site(&credentials) {
            return Box::pin(sites::authenticate(self.raft.clone(), credentials));
        }
        if !self.access.bans.detects_flapping() || is_link_id(client_id) {
            return self.log_in(credentials);
        }
        // Count only successful logins towards the ban for reconnecting too often (flapping).
        // Otherwise anybody could get any client ID banned.
        let (port, client_id, login) = (self.clone(), client_id.clone(), self.log_in(credentials));
        Box::pin(async move {
            let answer = login.await;
            let is_in =
                matches!(answer, Authenticated::Allowed { .. } | Authenticated::Granted { .. });
            match is_in && !port.access.bans.count_login(&port.raft, client_id) {
                true => {
                    Authenticated::DeniedBecause(ReasonCode::BANNED, "it connects too often".into())
                }
                false => answer,
            }
        })
    }
}

impl Authenticate for AccessPort {
    fn authenticate(&self, credentials: Credentials) -> BoxFuture<Authenticated> {
        self.freeing_client_id(credentials.client_id.clone(), self.admit(credentials))
    }

    fn is_banned(&self, client: &Client) -> bool {
        self.access.bans.find(&self.raft, Who::of(client)).is_some()
    }

    fn standing(&self, client: &Client) -> Standing {
        self.standing_of(&client.principal, client.login, client.is_superuser)
    }

    fn uses_services(&self) -> bool {
        self.access.has_external_sources()
    }

    /// Returns the username that a principal authenticated as, by password or certificate.
    fn username(&self, principal: &str) -> Option<Arc<str>> {
        let (principal, _) = mountpoint::split(principal);
        let principal = chain::external_principal(principal).unwrap_or(principal);
        let name = ["user:", "cert:", "dn:"].into_iter().find_map(|it| principal.strip_prefix(it));
        name.map(Into::into)
    }
}

/// Reads the entries of `api_key.bootstrap_file`.
///
/// # Errors
/// The file is unreadable or invalid. The error names the file, the line and the problem, but never
/// shows file content.
pub fn api_keys(config: &Config) -> anyhow::Result<Vec<spanmq_access::ApiKeyLine>> {
    let Some(path) = &config.api_key.bootstrap_file else { return Ok(Vec::new()) };
    let name = path.display();
    let text = spanmq_text::read(path)
        .map_err(|error| anyhow::anyhow!("{name}: the API key file cannot be read: {error}"))?;
    spanmq_access::parse_api_keys(&text).map_err(|error| anyhow::anyhow!("{name}: {error}"))
}

/// Explains a refusal by the ban with this stored name. The text is logged, so it omits usernames,
/// which may be tokens.
fn ban_reason(name: &str) -> String {
    let mut parts = name.splitn(3, '/').skip(1);
    match (parts.next(), parts.next()) {
        (Some(kind), Some(who)) if !kind.starts_with("username") => {
            format!("it is banned as {kind} {who:?}")
        }
        _ => "its username is banned".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_ban_but_no_username() {
        assert_eq!(ban_reason("ban/clientid/a/b"), r#"it is banned as clientid "a/b""#);
        assert_eq!(ban_reason("ban/username/token"), "its username is banned");
        assert_eq!(ban_reason("ban/username_re/^token"), "its username is banned");
    }
}
