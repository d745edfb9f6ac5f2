//! Built-in users, from files and from the replicated state, and their position in the
//! authentication chain.

mod certificates;
mod schemes;

use anyhow::Context as _;
use spanmq_access::{
    HashScheme, ImportKind, PasswordHash, SlowHashes, User, UserIdType, UserStore, import_csv,
    import_json, import_mosquitto,
};
use spanmq_api::ports::AuthenticatorInfo;
use spanmq_config::{
    Authenticator, BootstrapType, Config, HashAlgorithm, PeerCertAsUsername, TlsVerify,
};
use spanmq_mqtt::ports::{Authenticated, Credentials, UserLogin};
use spanmq_reason_code::ReasonCode;
use spanmq_state::leniency::Check;
use spanmq_state::{NodeId, Revision};

use self::schemes::{new_scheme, scheme, scheme_of, slow_decoy};
use super::chain::{ChainStats, External};
use super::views;

/// The identity shared by all unauthenticated clients, which cannot be told apart (A6).
const ANONYMOUS: &str = "anonymous";
const REFUSED: Authenticated = Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD);

/// What logins need to know of the replicated state.
pub(crate) trait Replicated {
    /// A user that was created over REST.
    fn user(&self, name: &str) -> Option<User>;
    fn has_users(&self) -> bool;
    fn was_removed(&self, name: &str) -> bool;
    /// Whether logins that lack the check's setting skip it, because the cluster was upgraded.
    fn is_lenient(&self, check: Check) -> bool;
}

/// The configured authenticators, which decide whether a client may connect.
#[derive(Default)]
pub(crate) struct Logins {
    files: Vec<Users>,
    pub(crate) external: Vec<External>,
    /// If set, a client that sends a username is never anonymous, and a certificate replaces the
    /// password only if it also supplies the username.
    names_need_proof: bool,
    allow_anonymous: bool,
    /// Whether a listener asks for client certificates, whose names no other client may use.
    verifies_clients: bool,
    /// `mqtt.peer_cert_as_login`, if it is set.
    certificate_is_login: Option<bool>,
    /// The part of a client's certificate that is its username.
    username_from: Option<PeerCertAsUsername>,
    /// The algorithm of the last built-in entry, which the replicated users belong to.
    algorithm: HashAlgorithm,
    /// The slow hashes in `files`.
    pub(crate) slow_hashes: SlowHashes,
    /// The chain as REST shows it.
    pub(crate) view: Vec<AuthenticatorInfo>,
}

struct Users {
    /// The position of this user file in the `authentication` list, starting at 1.
    number: usize,
    store: UserStore,
    is_by_client_id: bool,
    /// `strict_claims`, if it is set.
    is_strict: Option<bool>,
    /// A slow dummy hash that is verified after a cheap check fails, to slow down password
    /// guessing. `None` if the file itself has fast hashes, because a thief of the file can guess
    /// offline.
    decoy: Option<PasswordHash>,
}

/// The result of looking up a CONNECT's credentials among the built-in users.
#[derive(Debug, PartialEq)]
pub(crate) enum Claim {
    Decided(Authenticated),
    /// The result depends on verifying the password.
    Password {
        user: Option<Known>,
        /// A dummy hash that is verified for unknown users, and for known users with a fast hash,
        /// so that all failures take equally long.
        decoy: Option<PasswordHash>,
    },
}

/// The built-in user that a CONNECT names.
#[derive(Debug, PartialEq)]
pub(crate) struct Known {
    pub(crate) user_id: String,
    pub(crate) password: PasswordHash,
    pub(crate) is_superuser: bool,
    is_in_file: bool,
    has_unverified_username: bool,
}

impl Known {
    /// The login of this user, which `node` has read at the Raft index `read_at`.
    pub(crate) fn allowed(&self, node: NodeId, read_at: Revision) -> Authenticated {
        Authenticated::Allowed {
            principal: format!("user:{}", self.user_id).into(),
            is_superuser: self.is_superuser,
            login: Some(UserLogin { file_of: self.is_in_file.then_some(node), read_at }),
            has_unverified_username: self.has_unverified_username,
        }
    }

    fn new(user: &User, is_in_file: bool) -> Self {
        Self {
            user_id: user.user_id.clone(),
            password: user.password.clone(),
            is_superuser: user.is_superuser,
            is_in_file,
            has_unverified_username: false,
        }
    }
}

impl Logins {
    /// # Errors
    /// An authenticator or its user file is invalid; the error names the file, the line and the
    /// problem.
    pub(crate) fn load(config: &Config, stats: &ChainStats) -> anyhow::Result<Self> {
        let mut tls = config.listeners.enabled().filter_map(|listener| listener.tls);
        let mut logins = Self {
            allow_anonymous: config.allow_anonymous || config.dev,
            verifies_clients: tls.any(|tls| tls.verify == TlsVerify::VerifyPeer),
            certificate_is_login: config.mqtt.peer_cert_as_login,
            username_from: Some(config.mqtt.peer_cert_as_username),
            view: views::authenticators(config),
            ..Self::default()
        };
        for (number, one) in (1..).zip(&config.authentication).filter(|(_, one)| one.enable) {
            let external = External::load(number, one, config, stats)
                .with_context(|| format!("entry {number}"))?;
            logins.names_need_proof |=
                external.is_some() || one.bootstrap_type == BootstrapType::Mosquitto;
            match external {
                Some(external) => logins.external.push(external),
                None => {
                    let users = load_users(number, one)?;
                    users.store.iter().for_each(|user| logins.slow_hashes.add(&user.password));
                    logins.files.push(users);
                    logins.algorithm = one.password_hash_algorithm.clone();
                }
            }
        }
        Ok(logins)
    }

    /// Returns the position in the authentication chain of the entry that has this client as a
    /// built-in user. Replicated users belong to the last built-in entry, or come first if there is
    /// none.
    pub(crate) fn position(
        &self,
        credentials: &Credentials,
        cluster: &impl Replicated,
    ) -> Option<usize> {
        let username = credentials.username.as_deref();
        let file = self
            .files
            .iter()
            .find(|users| users.store.find(&credentials.client_id, username).is_some());
        let of_cluster = |_| self.files.last().map_or(0, |users| users.number);
        file.map(|users| users.number).or_else(|| cluster.user(username?).map(of_cluster))
    }

    /// Looks up the credentials among the built-in users. Users from files take precedence.
    pub(crate) fn claim(&self, credentials: &Credentials, cluster: &impl Replicated) -> Claim {
        let Some(password) = &credentials.password else {
            return Claim::Decided(self.without_password(credentials, cluster));
        };
        let username = credentials.username.as_deref();
        for users in &self.files {
            if let Some(user) = users.store.find(&credentials.client_id, username) {
                let has_unverified_username = !credentials.username_is_proved
                    && username.is_some_and(|name| name != user.user_id)
                    && users.is_strict.unwrap_or_else(|| !cluster.is_lenient(Check::Usernames));
                let user = Some(Known { has_unverified_username, ..Known::new(user, true) });
                return Claim::Password { user, decoy: users.decoy.clone() };
            }
        }
        let of_cluster = || slow_decoy(&self.algorithm);
        if let Some(user) = username.and_then(|name| cluster.user(name)) {
            return Claim::Password {
                user: Some(Known::new(&user, false)),
                decoy: Some(of_cluster()),
            };
        }
        if self.files.is_empty() && self.external.is_empty() && self.allow_anonymous {
            return Claim::Decided(self.without_login(credentials, cluster));
        }
        // Some devices cannot leave out the password. This comes last, because a user may have an
        // empty one.
        if password.is_empty()
            && self.takes_certificate_as_login(credentials, cluster)
            && let Some(answer @ Authenticated::Allowed { .. }) = self.by_certificate(credentials)
        {
            return Claim::Decided(answer);
        }
        let decoy = self.files.iter().find_map(|users| users.decoy.clone());
        match decoy.or_else(|| cluster.has_users().then(of_cluster)) {
            None => Claim::Decided(REFUSED),
            decoy => Claim::Password { user: None, decoy },
        }
    }

    fn without_password(
        &self,
        credentials: &Credentials,
        cluster: &impl Replicated,
    ) -> Authenticated {
        let certified = self.by_certificate(credentials);
        if let Some(answer) = &certified
            && self.takes_certificate_as_login(credentials, cluster)
        {
            return answer.clone();
        }
        // Rules match on usernames, so that of a user needs its password.
        let is_borrowed = credentials.username.is_some() && self.names_need_proof
            || self.position(credentials, cluster).is_some();
        let anonymous =
            if is_borrowed { REFUSED } else { self.without_login(credentials, cluster) };
        match (certified, anonymous) {
            // Where no login is needed, a certificate still keeps others out of its session.
            (Some(answer @ Authenticated::Allowed { .. }), Authenticated::Allowed { .. }) => answer,
            (Some(_), Authenticated::Denied(_)) => certificates::needs_password(),
            (_, anonymous) => anonymous,
        }
    }

    /// The settings that decide about a check, each with whether it is set.
    pub(crate) fn settings(&self, check: Check) -> Vec<(String, bool)> {
        let of_entry = |number: usize, value: Option<bool>| {
            (format!("authentication.{number}.strict_claims"), value.is_some())
        };
        let of_tokens = |one: &External| Some(of_entry(one.number, one.tokens()?.is_strict));
        let of_file = |it: &Users| it.is_by_client_id.then(|| of_entry(it.number, it.is_strict));
        match check {
            Check::Claims => self.external.iter().filter_map(of_tokens).collect(),
            Check::Usernames => self.files.iter().filter_map(of_file).collect(),
            Check::Certificates => Vec::from_iter(self.certificate_setting()),
        }
    }

    /// The username and the common name of a client, as far as its principal proves them.
    pub(crate) fn names_of<'a>(&self, principal: &'a str) -> (Option<&'a str>, Option<&'a str>) {
        let is_client_id = |id: &str| self.files.iter().any(|it| it.store.find(id, None).is_some());
        let user = principal.strip_prefix("user:").filter(|id| !is_client_id(id));
        let common_name = principal.strip_prefix("cert:");
        let of_certificate = match self.username_from {
            Some(PeerCertAsUsername::Cn) => common_name,
            Some(PeerCertAsUsername::Dn) => principal.strip_prefix("dn:"),
            _ => None,
        };
        (user.or(of_certificate), common_name)
    }

    /// Whether the user is a superuser according to the user files; `None` if no file lists it.
    pub(crate) fn is_superuser(&self, user_id: &str) -> Option<bool> {
        self.files.iter().find_map(|users| Some(users.store.get(user_id)?.is_superuser))
    }

    /// The IDs of the users in the files.
    pub(crate) fn user_ids(&self) -> impl Iterator<Item = &str> {
        self.files.iter().flat_map(|users| users.store.iter()).map(|user| &*user.user_id)
    }

    pub(crate) fn import_scheme(&self) -> HashScheme {
        scheme_of(&self.algorithm)
    }

    pub(crate) fn new_scheme(&self) -> HashScheme {
        new_scheme(&self.algorithm)
    }

    /// The result for a client that has not logged in.
    pub(crate) fn without_login(
        &self,
        credentials: &Credentials,
        cluster: &impl Replicated,
    ) -> Authenticated {
        let username = credentials.username.as_deref();
        // The rules of a removed user usually remain, and match its name.
        if !self.allow_anonymous || username.is_some_and(|name| cluster.was_removed(name)) {
            return REFUSED;
        }
        // Nobody can list the names of certificates, so any username may be one of them.
        let may_be_certified = self.verifies_clients
            && username.is_some_and(|name| credentials.cert_cn.as_deref() != Some(name));
        allowed(ANONYMOUS.to_owned(), may_be_certified && !credentials.username_is_proved)
    }
}

fn allowed(principal: String, has_unverified_username: bool) -> Authenticated {
    let principal = principal.into();
    Authenticated::Allowed { principal, is_superuser: false, login: None, has_unverified_username }
}

fn load_users(number: usize, authenticator: &Authenticator) -> anyhow::Result<Users> {
    let is_by_client_id = authenticator.user_id_type == spanmq_config::UserIdType::Clientid;
    let user_id_type = if is_by_client_id { UserIdType::ClientId } else { UserIdType::Username };
    let scheme = scheme(authenticator);
    let mut store = UserStore::new(user_id_type);
    if let Some(path) = &authenticator.bootstrap_file {
        let name = path.display().to_string();
        let text = spanmq_text::read(path)
            .map_err(|error| anyhow::anyhow!("{name}: the user file cannot be read: {error}"))?;
        let kind = match authenticator.bootstrap_type {
            BootstrapType::Plain => ImportKind::Plain,
            BootstrapType::Hash | BootstrapType::Mosquitto => ImportKind::Hash,
        };
        let salts = rand::random::<[u8; 16]>;
        let users = match path.extension().is_some_and(|e| e.eq_ignore_ascii_case("json")) {
            _ if authenticator.bootstrap_type == BootstrapType::Mosquitto => {
                import_mosquitto(&text)
            }
            true => import_json(&text, kind, &scheme, salts),
            false => import_csv(&text, kind, &scheme, salts),
        };
        let users = users.context(name)?;
        store.bootstrap(users);
    }
    let decoy = match authenticator.bootstrap_type {
        BootstrapType::Plain => Some(slow_decoy(&authenticator.password_hash_algorithm)),
        BootstrapType::Hash => Some(scheme.decoy()).filter(|decoy| !decoy.is_quick()),
        // Use any slow hash from the file as the dummy that failed logins are checked against. Only
        // the time matters, not the result.
        BootstrapType::Mosquitto => {
            store.iter().map(|user| &user.password).find(|hash| !hash.is_quick()).cloned()
        }
    };
    Ok(Users {
        number,
        store,
        is_by_client_id: is_by_client_id && authenticator.bootstrap_file.is_some(),
        is_strict: authenticator.strict_claims,
        decoy,
    })
}

#[cfg(test)]
mod tests;
