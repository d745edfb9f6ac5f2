//! Logins by client certificate, and the owners of their sessions. Pure.

use std::sync::Arc;

use spanmq_config::PeerCertAsUsername;
use spanmq_mqtt::ports::{Authenticated, Credentials};
use spanmq_reason_code::ReasonCode;

use super::{ANONYMOUS, Logins, allowed};

impl Logins {
    /// The result for a client without a password. `None` if its certificate does not decide.
    pub(super) fn by_certificate(&self, credentials: &Credentials) -> Option<Authenticated> {
        const REFUSED: ReasonCode = ReasonCode::BAD_USER_NAME_OR_PASSWORD;
        let Credentials { username, cert_cn, cert_subject, .. } = credentials;
        if credentials.username_is_proved {
            let subject = cert_subject.as_ref()?;
            let principal = match self.username_from {
                Some(PeerCertAsUsername::Dn) => {
                    (!subject.is_empty()).then(|| format!("dn:{subject}"))
                }
                _ => cert_cn.as_ref().map(|name| format!("cert:{name}")),
            };
            let nameless = || {
                let why = format!("its certificate {subject:?} has no usable name");
                (!self.allow_anonymous).then_some(Authenticated::DeniedBecause(REFUSED, why))
            };
            return principal.map(|it| allowed(it, false)).or_else(nameless);
        }
        let name = cert_cn.as_ref().filter(|_| !self.names_need_proof)?;
        if username.as_ref().is_none_or(|it| it == name) {
            return Some(allowed(format!("cert:{name}"), false));
        }
        // Refuse a username that the certificate does not prove, because ACL rules match on
        // usernames.
        Some(Authenticated::Denied(REFUSED))
    }

    /// The identity under which a client that has logged in as `login` claims its session, if that
    /// is another one.
    ///
    /// A session cannot change its owner. So a certificate keeps the `stored` owner that another
    /// `peer_cert_as_username` has given it. Releases up to 0.4.0 stored the common name in any case,
    /// or the anonymous user for a certificate without one.
    pub(crate) fn former_owner(
        &self,
        credentials: &Credentials,
        login: &str,
        stored: Option<&str>,
    ) -> Option<Arc<str>> {
        if !(login.starts_with("cert:") || login.starts_with("dn:")) || stored == Some(login) {
            return None;
        }
        let named = |kind, name: Option<&str>| name.map(|name| format!("{kind}:{name}"));
        let former = named("cert", credentials.cert_cn.as_deref())
            .or_else(|| self.allow_anonymous.then(|| ANONYMOUS.to_owned()));
        let own = [former, named("dn", credentials.cert_subject.as_deref())];
        own.into_iter().flatten().find(|it| stored == Some(it.as_str())).map(Arc::from)
    }
}

#[cfg(test)]
mod tests {
    use spanmq_access::{HashScheme, User};

    use super::super::Claim;
    use super::*;

    fn logins(from: PeerCertAsUsername) -> Logins {
        Logins { username_from: Some(from), ..Logins::default() }
    }

    fn device(subject: &str, common_name: Option<&str>) -> Credentials {
        Credentials {
            client_id: "c".into(),
            username: common_name.map(Into::into),
            username_is_proved: true,
            password: None,
            cert_cn: common_name.map(Into::into),
            cert_subject: Some(subject.into()),
            peer: None,
            listener: "ssl:default".into(),
            version: spanmq_session::ProtocolVersion::V5,
        }
    }

    fn principal(logins: &Logins, credentials: &Credentials) -> Option<String> {
        match logins.claim(credentials, |_| None, || true) {
            Claim::Decided(Authenticated::Allowed { principal, .. }) => Some(principal.to_string()),
            _ => None,
        }
    }

    #[test]
    fn whole_subject_is_the_identity_if_it_is_the_username() {
        let (dn, cn) = (logins(PeerCertAsUsername::Dn), logins(PeerCertAsUsername::Cn));
        let (named, numbered) = (device("O=A, CN=g", Some("g")), device("serialNumber=7", None));
        assert_eq!(principal(&dn, &named).unwrap(), "dn:O=A, CN=g");
        assert_eq!(principal(&dn, &numbered).unwrap(), "dn:serialNumber=7");
        assert_eq!(principal(&dn, &device("", None)), None);
        assert_eq!(principal(&cn, &named).unwrap(), "cert:g");
        assert_eq!(principal(&cn, &numbered), None);
        assert_eq!(dn.names_of("dn:O=A, CN=g"), (Some("O=A, CN=g"), None));
    }

    #[test]
    fn empty_password_counts_as_none_unless_a_user_has_that_name() {
        let logins = logins(PeerCertAsUsername::Cn);
        let with = |password: &'static str| Credentials {
            password: Some(password.into()),
            ..device("CN=g", Some("g"))
        };
        assert_eq!(principal(&logins, &with("")).unwrap(), "cert:g");
        assert_eq!(principal(&logins, &with("wrong")), None);
        let user = |name: &str| {
            let password = HashScheme::Argon2id.decoy();
            Some(User { user_id: name.into(), password, is_superuser: false, namespace: None })
        };
        let claim = logins.claim(&with(""), user, || true);
        assert!(matches!(claim, Claim::Password { user: Some(_), .. }));
    }

    #[test]
    fn certificate_keeps_the_stored_owner_of_its_session() {
        let logins = Logins { allow_anonymous: true, ..logins(PeerCertAsUsername::Dn) };
        let nameless = logins.former_owner(&device("S", None), "dn:S", Some(ANONYMOUS));
        assert_eq!(nameless.as_deref(), Some(ANONYMOUS));
        let device = device("S", Some("g"));
        for (login, stored, owner) in [
            ("dn:S", None, None),
            ("dn:S", Some("dn:S"), None),
            ("dn:S", Some("cert:g"), Some("cert:g")),
            ("cert:g", Some("dn:S"), Some("dn:S")),
            ("dn:S", Some("dn:other"), None),
            ("dn:S", Some("cert:other"), None),
            ("dn:S", Some("anonymous"), None),
            ("user:ann", Some("cert:g"), None),
        ] {
            let found = logins.former_owner(&device, login, stored);
            assert_eq!(found.as_deref(), owner, "{login} {stored:?}");
        }
    }
}
