//! Who may connect: users of files and of the cluster, and their place in the chain.

use anyhow::Context as _;
use spanmq_access::{
    DigestName, HashScheme, ImportKind, MacName, PasswordHash, SaltPosition, User, UserIdType,
    UserStore, import_csv, import_json, import_mosquitto,
};
use spanmq_config::{Authenticator, BootstrapType, Config, HashName};
use spanmq_mqtt::ports::{Authenticated, Credentials};

use super::auth_result::BAD_LOGIN;
use super::chain::{ChainStats, External};

/// Principal of everybody who did not prove who he is: they cannot be told apart (A6).
const ANONYMOUS: &str = "anonymous";

/// Who may connect.
#[derive(Default)]
pub(crate) struct Logins {
    files: Vec<Users>,
    pub(crate) external: Vec<External>,
    /// A client that sends a username is never anonymous, and a certificate replaces the password only
    /// where it supplies the username.
    names_need_proof: bool,
    allow_anonymous: bool,
}

struct Users {
    /// Its position in `authentication`, from 1.
    number: usize,
    store: UserStore,
    /// Compared for wrong passwords that took no time, so that guessing does. None where the file has
    /// quick hashes: whoever has stolen it needs no broker to guess.
    decoy: Option<PasswordHash>,
}

/// What a CONNECT comes to.
#[derive(Debug, PartialEq)]
pub(crate) enum Claim {
    Decided(Authenticated),
    /// It goes by the password.
    Password {
        user: Option<Known>,
        /// Compared for unknown users, and for known ones whose own hash costs nothing.
        decoy: Option<PasswordHash>,
    },
}

/// The user that a CONNECT names.
#[derive(Debug, PartialEq)]
pub(crate) struct Known {
    pub(crate) user_id: String,
    pub(crate) password: PasswordHash,
    pub(crate) is_superuser: bool,
}

impl Known {
    pub(crate) fn allowed(&self) -> Authenticated {
        allowed(format!("user:{}", self.user_id), self.is_superuser)
    }
}

impl From<&User> for Known {
    fn from(user: &User) -> Self {
        Self {
            user_id: user.user_id.clone(),
            password: user.password.clone(),
            is_superuser: user.is_superuser,
        }
    }
}

impl Logins {
    /// # Errors
    /// The file, the line and what is wrong.
    pub(crate) fn load(config: &Config, stats: &ChainStats) -> anyhow::Result<Self> {
        let mut logins =
            Self { allow_anonymous: config.allow_anonymous || config.dev, ..Self::default() };
        for (number, one) in (1..).zip(&config.authentication).filter(|(_, one)| one.enable) {
            let external = External::load(number, one, config, stats)
                .with_context(|| format!("entry {number}"))?;
            logins.names_need_proof |=
                external.is_some() || one.bootstrap_type == BootstrapType::Mosquitto;
            match external {
                Some(external) => logins.external.push(external),
                None => logins.files.push(load_users(number, one)?),
            }
        }
        Ok(logins)
    }

    /// Where in the chain the client is a built-in user. Those of the cluster belong to the last
    /// built-in entry, and come first if there is none.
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

    /// `replicated` finds the user of that name that was made over REST; users of the files come first.
    /// `has_replicated` says whether there are any.
    pub(crate) fn claim(
        &self,
        credentials: &Credentials,
        replicated: impl FnOnce(&str) -> Option<User>,
        has_replicated: impl FnOnce() -> bool,
    ) -> Claim {
        if let (Some(name), None) = (&credentials.cert_cn, &credentials.password)
            && (credentials.username_is_proved || !self.names_need_proof)
        {
            // A certificate proves its own name only; rules go by the user name.
            let other = credentials.username.as_ref().is_some_and(|username| username != name);
            return Claim::Decided(match other && !credentials.username_is_proved {
                true => Authenticated::Denied(BAD_LOGIN),
                false => allowed(format!("cert:{name}"), false),
            });
        }
        let username = credentials.username.as_deref();
        if credentials.password.is_none() {
            // Rules go by the username, so an anonymous client must not borrow one.
            let is_borrowed = username.is_some() && self.names_need_proof
                || self.position(credentials, replicated).is_some();
            return Claim::Decided(if is_borrowed {
                Authenticated::Denied(BAD_LOGIN)
            } else {
                self.without_login()
            });
        }
        for users in &self.files {
            if let Some(user) = users.store.find(&credentials.client_id, username) {
                return Claim::Password { user: Some(user.into()), decoy: users.decoy.clone() };
            }
        }
        let argon2id = || HashScheme::Argon2id.decoy();
        if let Some(user) = username.and_then(replicated) {
            return Claim::Password { user: Some((&user).into()), decoy: Some(argon2id()) };
        }
        if self.files.is_empty() && self.external.is_empty() && self.allow_anonymous {
            return Claim::Decided(self.without_login());
        }
        let decoy = self.files.iter().find_map(|users| users.decoy.clone());
        match decoy.or_else(|| has_replicated().then(argon2id)) {
            None => Claim::Decided(Authenticated::Denied(BAD_LOGIN)),
            decoy => Claim::Password { user: None, decoy },
        }
    }

    /// Whether a user of a file is a superuser; `None` if no file has that user.
    pub(crate) fn is_superuser(&self, user_id: &str) -> Option<bool> {
        self.files.iter().find_map(|users| Some(users.store.get(user_id)?.is_superuser))
    }

    pub(crate) fn without_login(&self) -> Authenticated {
        match self.allow_anonymous {
            true => allowed(ANONYMOUS.to_owned(), false),
            false => Authenticated::Denied(BAD_LOGIN),
        }
    }
}

fn allowed(principal: String, is_superuser: bool) -> Authenticated {
    Authenticated::Allowed { principal: principal.into(), is_superuser }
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
        BootstrapType::Plain => Some(HashScheme::Argon2id.decoy()),
        BootstrapType::Hash => Some(scheme.decoy()).filter(|decoy| !decoy.is_quick()),
        // The result of comparing with a decoy is discarded.
        BootstrapType::Mosquitto => {
            store.iter().map(|user| &user.password).find(|hash| !hash.is_quick()).cloned()
        }
    };
    Ok(Users { number, store, decoy })
}

/// How the passwords of a file are kept. Whoever reads a file of plain ones has them, so a quick hash in
/// memory gives nothing away, and the node does not make thousands of slow ones before it can start.
fn scheme(authenticator: &Authenticator) -> HashScheme {
    let algorithm = &authenticator.password_hash_algorithm;
    let salt_position = match algorithm.salt_position {
        spanmq_config::SaltPosition::Prefix => SaltPosition::Prefix,
        spanmq_config::SaltPosition::Suffix => SaltPosition::Suffix,
        spanmq_config::SaltPosition::Disable => SaltPosition::Disable,
    };
    let digest = |name| HashScheme::Digest { name, salt_position };
    if authenticator.bootstrap_type == BootstrapType::Plain {
        return HashScheme::Plain;
    }
    match algorithm.name {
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
        let config = format!(
            "authentication = [{{ bootstrap_file = \"{}\", bootstrap_type = {kind} }}]",
            file.display()
        );
        let inputs = Inputs { file: Some(dir.path().join("spanmq.conf")), ..Inputs::default() };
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
    fn a_file_of_plain_passwords_costs_nothing_to_read_and_guessing_them_does() {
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
    fn unknown_users_cost_as_much_as_known_ones_where_there_are_some() {
        let nobody = Logins::default();
        let refused = Claim::Decided(Authenticated::Denied(BAD_LOGIN));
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
