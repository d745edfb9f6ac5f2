use spanmq_access::Scratch;
use spanmq_config::{Inputs, load};

use super::*;

/// `kind` is the file's `bootstrap_type`, which further settings may follow.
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

/// A cluster with at most one user, from which `removed` was removed.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) user: Option<User>,
    pub(super) is_upgraded: bool,
}

impl Cluster {
    pub(super) fn with_user(name: &str) -> Self {
        let password = HashScheme::Argon2id.decoy();
        let user = User { user_id: name.into(), password, is_superuser: false, namespace: None };
        Self { user: Some(user), is_upgraded: false }
    }
}

impl Replicated for Cluster {
    fn user(&self, name: &str) -> Option<User> {
        self.user.clone().filter(|user| user.user_id == name)
    }

    fn has_users(&self) -> bool {
        self.user.is_some()
    }

    fn was_removed(&self, name: &str) -> bool {
        name == "removed"
    }

    fn is_lenient(&self, _: Check) -> bool {
        self.is_upgraded
    }
}

fn credentials(user: &str) -> Credentials {
    Credentials {
        client_id: "c".into(),
        username: Some(user.into()),
        username_is_proved: false,
        password: Some("secret".into()),
        cert_cn: None,
        cert_subject: None,
        peer: None,
        listener: "tcp:default".into(),
        version: spanmq_session::ProtocolVersion::V5,
    }
}

fn claim(logins: &Logins, user: &str, replicated: Option<User>) -> Claim {
    logins.claim(&credentials(user), &Cluster { user: replicated, is_upgraded: false })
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

#[test]
fn login_by_client_id_proves_no_other_username() {
    for (setting, is_upgraded, username, is_unverified) in [
        ("", false, "admin", true),
        ("", false, "c", false),
        ("", true, "admin", false),
        ("strict_claims = true", true, "admin", true),
        ("strict_claims = false", false, "admin", false),
    ] {
        let entry = format!("plain, user_id_type = clientid\n{setting}");
        let logins = logins(&entry, "user_id,password\nc,secret\n");
        let claim = logins.claim(&credentials(username), &Cluster { user: None, is_upgraded });
        let Claim::Password { user: Some(user), .. } = claim else { panic!("not found") };
        assert_eq!(user.has_unverified_username, is_unverified, "{setting} {username}");
        let key = "authentication.1.strict_claims".to_owned();
        assert_eq!(logins.settings(Check::Usernames), [(key, !setting.is_empty())]);
    }
}

#[test]
fn anonymous_client_cannot_use_the_name_of_a_user_or_of_a_certificate() {
    for verifies_clients in [false, true] {
        let logins = Logins { allow_anonymous: true, verifies_clients, ..Logins::default() };
        let answer = |name| {
            let credentials = Credentials { password: None, ..credentials(name) };
            logins.without_password(&credentials, &Cluster::with_user("ann"))
        };
        assert_eq!([answer("ann"), answer("removed")], [REFUSED, REFUSED]);
        assert_eq!(answer("other"), allowed(ANONYMOUS.into(), verifies_clients));
    }
}
