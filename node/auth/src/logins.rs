//! Built-in users, from files and from the replicated state, and their position in the
//! authentication chain.

mod certificates;

use anyhow::Context as _;
use spanmq_access::{
    DigestName, HashScheme, ImportKind, MacName, PasswordHash, SaltPosition, SlowHashes, User,
    UserIdType, UserStore, import_csv, import_json, import_mosquitto,
};
use spanmq_api::ports::AuthenticatorInfo;
use spanmq_config::{
    Authenticator, BootstrapType, Config, HashAlgorithm, HashName, PeerCertAsUsername,
};
use spanmq_mqtt::ports::{Authenticated, Credentials, UserLogin};
use spanmq_reason_code::ReasonCode;
use spanmq_state::{NodeId, Revision};

use super::chain::{ChainStats, External};
use super::views;

/// The identity shared by all unauthenticated clients, which cannot be told apart (A6).
const ANONYMOUS: &str = "anonymous";

/// The configured authenticators, which decide whether a client may connect.
#[derive(Default)]
pub(crate) struct Logins {
    files: Vec<Users>,
    pub(crate) external: Vec<External>,
    /// If set, a client that sends a username is never anonymous, and a certificate replaces the
    /// password only if it also supplies the username.
    names_need_proof: bool,
    allow_anonymous: bool,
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

impl Claim {
    pub(crate) const REFUSED: Self =
        Self::Decided(Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD));

    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self, Self::Decided(Authenticated::Allowed { principal, .. }) if &**principal == ANONYMOUS)
    }
}

/// The built-in user that a CONNECT names.
#[derive(Debug, PartialEq)]
pub(crate) struct Known {
    pub(crate) user_id: String,
    pub(crate) password: PasswordHash,
    pub(crate) is_superuser: bool,
    is_in_file: bool,
}

impl Known {
    /// The login of this user, which `node` has read at the Raft index `read_at`.
    pub(crate) fn allowed(&self, node: NodeId, read_at: Revision) -> Authenticated {
        Authenticated::Allowed {
            principal: format!("user:{}", self.user_id).into(),
            is_superuser: self.is_superuser,
            login: Some(UserLogin { file_of: self.is_in_file.then_some(node), read_at }),
        }
    }

    fn new(user: &User, is_in_file: bool) -> Self {
        Self {
            user_id: user.user_id.clone(),
            password: user.password.clone(),
            is_superuser: user.is_superuser,
            is_in_file,
        }
    }
}

impl Logins {
    /// # Errors
    /// An authenticator or its user file is invalid; the error names the file, the line and the
    /// problem.
    pub(crate) fn load(config: &Config, stats: &ChainStats) -> anyhow::Result<Self> {
        let mut logins = Self {
            allow_anonymous: config.allow_anonymous || config.dev,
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
        replicated: impl FnOnce(&str) -> Option<User>,
    ) -> Option<usize> {
        let username = credentials.username.as_deref();
        let file = self
            .files
            .iter()
            .find(|users| users.store.find(&credentials.client_id, username).is_some());
        let of_cluster = |_| self.files.last().map_or(0, |users| users.number);
        file.map(|users| users.number).or_else(|| username.and_then(replicated).map(of_cluster))
    }

    /// Looks up the credentials among the built-in users. `replicated` finds a user created over
    /// REST; users from files take precedence. `has_replicated` says whether any REST users exist.
    pub(crate) fn claim(
        &self,
        credentials: &Credentials,
        replicated: impl FnOnce(&str) -> Option<User>,
        has_replicated: impl FnOnce() -> bool,
    ) -> Claim {
        if credentials.password.is_none()
            && let Some(answer) = self.by_certificate(credentials)
        {
            return Claim::Decided(answer);
        }
        let username = credentials.username.as_deref();
        if credentials.password.is_none() {
            // Refuse a passwordless client that sends a built-in user's name, or any username with
            // `names_need_proof`, because ACL rules match on usernames.
            let is_borrowed = username.is_some() && self.names_need_proof
                || self.position(credentials, replicated).is_some();
            return Claim::Decided(if is_borrowed {
                Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD)
            } else {
                self.without_login()
            });
        }
        for users in &self.files {
            if let Some(user) = users.store.find(&credentials.client_id, username) {
                return Claim::Password {
                    user: Some(Known::new(user, true)),
                    decoy: users.decoy.clone(),
                };
            }
        }
        let of_cluster = || slow_decoy(&self.algorithm);
        if let Some(user) = username.and_then(replicated) {
            return Claim::Password {
                user: Some(Known::new(&user, false)),
                decoy: Some(of_cluster()),
            };
        }
        if self.files.is_empty() && self.external.is_empty() && self.allow_anonymous {
            return Claim::Decided(self.without_login());
        }
        // Some devices cannot leave out the password. This comes last, because a user may have an
        // empty one.
        if credentials.password.as_ref().is_some_and(|it| it.is_empty())
            && let Some(answer @ Authenticated::Allowed { .. }) = self.by_certificate(credentials)
        {
            return Claim::Decided(answer);
        }
        let decoy = self.files.iter().find_map(|users| users.decoy.clone());
        match decoy.or_else(|| has_replicated().then(of_cluster)) {
            None => Claim::REFUSED,
            decoy => Claim::Password { user: None, decoy },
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

    pub(crate) fn without_login(&self) -> Authenticated {
        match self.allow_anonymous {
            true => allowed(ANONYMOUS.to_owned(), false),
            false => Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD),
        }
    }
}

fn allowed(principal: String, is_superuser: bool) -> Authenticated {
    Authenticated::Allowed { principal: principal.into(), is_superuser, login: None }
}

fn load_users(number: usize, authenticator: &Authenticator) -> anyhow::Result<Users> {
    let by_client_id = authenticator.user_id_type == spanmq_config::UserIdType::Clientid;
    let user_id_type = if by_client_id { UserIdType::ClientId } else { UserIdType::Username };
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
    Ok(Users { number, store, decoy })
}

/// Returns the hash scheme for a user file. A plaintext file already reveals its passwords, so a
/// fast in-memory scheme loses nothing, and avoids computing thousands of slow hashes at startup.
fn scheme(authenticator: &Authenticator) -> HashScheme {
    match authenticator.bootstrap_type {
        BootstrapType::Plain => HashScheme::Plain,
        _ => scheme_of(&authenticator.password_hash_algorithm),
    }
}

/// Returns the scheme for new passwords. The default name describes only imported hashes.
fn new_scheme(algorithm: &HashAlgorithm) -> HashScheme {
    algorithm.name.map_or(HashScheme::Argon2id, |_| scheme_of(algorithm).for_new_passwords())
}

/// Returns a slow dummy hash. It costs as much as a new password's hash if that is slow, so that an
/// unknown user is refused as late as a wrong password.
fn slow_decoy(algorithm: &HashAlgorithm) -> PasswordHash {
    let decoy = new_scheme(algorithm).decoy();
    if decoy.is_quick() { HashScheme::Argon2id.decoy() } else { decoy }
}

fn scheme_of(algorithm: &HashAlgorithm) -> HashScheme {
    let salt_position = match algorithm.salt_position {
        spanmq_config::SaltPosition::Prefix => SaltPosition::Prefix,
        spanmq_config::SaltPosition::Suffix => SaltPosition::Suffix,
        spanmq_config::SaltPosition::Disable => SaltPosition::Disable,
    };
    let digest = |name| HashScheme::Digest { name, salt_position };
    match algorithm.imported() {
        HashName::Argon2id => HashScheme::Argon2id,
        HashName::Plain => HashScheme::Plain,
        HashName::Md5 => digest(DigestName::Md5),
        HashName::Sha => digest(DigestName::Sha),
        HashName::Sha256 => digest(DigestName::Sha256),
        HashName::Sha512 => digest(DigestName::Sha512),
        HashName::Bcrypt => HashScheme::Bcrypt { salt_rounds: algorithm.salt_rounds },
        HashName::Pbkdf2 => HashScheme::Pbkdf2 {
            mac: match algorithm.mac_fun {
                spanmq_config::MacFun::Md5 => MacName::Md5,
                spanmq_config::MacFun::Sha => MacName::Sha,
                spanmq_config::MacFun::Sha224 => MacName::Sha224,
                spanmq_config::MacFun::Sha256 => MacName::Sha256,
                spanmq_config::MacFun::Sha384 => MacName::Sha384,
                spanmq_config::MacFun::Sha512 => MacName::Sha512,
            },
            iterations: algorithm.iterations,
            dk_length: algorithm.dk_length_bytes,
        },
    }
}

#[cfg(test)]
mod tests {
    use spanmq_access::Scratch;
    use spanmq_config::{Inputs, load};

    use super::*;

    fn logins(kind: &str, text: &str) -> Logins {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users.csv");
        std::fs::write(&file, text).unwrap();
        configured(&format!("bootstrap_file = \"{}\", bootstrap_type = {kind}", file.display()))
    }

    fn configured(entry: &str) -> Logins {
        let config = format!("authentication = [{{ {entry} }}]");
        let inputs = Inputs { file: Some("spanmq.conf".into()), ..Inputs::default() };
        let loaded = load(&inputs, |_| Ok(config.clone())).unwrap();
        Logins::load(&loaded.config, &ChainStats::default()).unwrap()
    }

    fn claim(logins: &Logins, user: &str, replicated: Option<User>) -> Claim {
        let credentials = Credentials {
            client_id: "c".into(),
            username: Some(user.into()),
            username_is_proved: false,
            password: Some("secret".into()),
            cert_cn: None,
            cert_subject: None,
            peer: None,
            listener: "tcp:default".into(),
            version: spanmq_session::ProtocolVersion::V5,
        };
        let any = replicated.is_some();
        let found = |name: &str| replicated.filter(|user| user.user_id == name);
        logins.claim(&credentials, found, || any)
    }

    fn is_costly(decoy: Option<PasswordHash>) -> bool {
        decoy.is_some_and(|decoy| !decoy.is_quick())
    }

    #[test]
    fn new_passwords_use_only_a_named_algorithm_that_is_fit_a8() {
        for (keys, imported, new, of_unknown) in [
            ("", "sha256", "argon2id", "argon2id"),
            ("salt_position = suffix", "sha256", "argon2id", "argon2id"),
            ("name = sha256", "sha256", "sha256", "argon2id"),
            ("name = sha512, salt_position = suffix", "sha512", "sha512", "argon2id"),
            ("name = sha256, salt_position = disable", "sha256", "argon2id", "argon2id"),
            ("name = sha", "sha", "argon2id", "argon2id"),
            ("name = md5", "md5", "argon2id", "argon2id"),
            ("name = plain", "sha256", "argon2id", "argon2id"),
            ("name = bcrypt", "bcrypt", "bcrypt", "bcrypt"),
            ("name = pbkdf2", "pbkdf2", "pbkdf2", "pbkdf2"),
            ("name = pbkdf2, mac_fun = md5", "pbkdf2", "argon2id", "argon2id"),
            ("name = pbkdf2, dk_length = 15", "pbkdf2", "argon2id", "argon2id"),
        ] {
            let logins = configured(&format!("password_hash_algorithm {{ {keys} }}"));
            let schemes = [logins.import_scheme(), logins.new_scheme()];
            assert_eq!(schemes.map(|it| it.decoy().algorithm()), [imported, new], "{keys}");
            let Claim::Password { decoy: Some(decoy), .. } = claim(&logins, "nobody", None) else {
                panic!("no dummy hash with {keys}");
            };
            assert_eq!(decoy.algorithm(), of_unknown, "{keys}");
        }
    }

    #[test]
    fn plaintext_user_file_uses_fast_hashes_and_a_slow_dummy_hash_for_failures() {
        let lines: String = (0..100_000).map(|n| format!("u{n},secret\n")).collect();
        let logins = logins("plain", &format!("user_id,password\n{lines}"));
        let Claim::Password { user: Some(user), decoy } = claim(&logins, "u99999", None) else {
            panic!("not found");
        };
        assert!(user.password.is_quick());
        assert!(user.password.verify(b"secret", &mut Scratch::default()));
        assert!(is_costly(decoy));
        let Claim::Password { user: None, decoy } = claim(&logins, "nobody", None) else {
            panic!("found");
        };
        assert!(is_costly(decoy));
    }

    #[test]
    fn unknown_user_is_checked_against_a_slow_dummy_hash_if_users_exist() {
        let nobody = Logins::default();
        let refused = Claim::Decided(Authenticated::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD));
        assert_eq!(claim(&nobody, "ann", None), refused);
        let ann = User {
            user_id: "ann".into(),
            password: HashScheme::Argon2id.decoy(),
            is_superuser: false,
            namespace: None,
        };
        for (name, known) in [("ann", true), ("bob", false)] {
            let Claim::Password { user, decoy } = claim(&nobody, name, Some(ann.clone())) else {
                panic!("{name} is decided at once");
            };
            assert!(user.is_some() == known && is_costly(decoy));
        }
        let anybody = Logins { allow_anonymous: true, ..Logins::default() };
        assert!(matches!(
            claim(&anybody, "bob", Some(ann)),
            Claim::Decided(Authenticated::Allowed { .. })
        ));
    }
}
