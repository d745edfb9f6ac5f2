//! Logins by client certificate, and the owners of their sessions. Pure.

use std::sync::Arc;

use spanmq_config::PeerCertAsUsername;
use spanmq_mqtt::ports::{Authenticated, Credentials};
use spanmq_reason_code::ReasonCode;
use spanmq_state::leniency::Check;

use super::{ANONYMOUS, Logins, Replicated, allowed};

/// The refusal of a client that has only a certificate, where that is no login.
pub(super) fn needs_password() -> Authenticated {
    let why = "it has a certificate but no password; to let certificates log in, set \
               mqtt.peer_cert_as_username, and do not set mqtt.peer_cert_as_login to false";
    Authenticated::DeniedBecause(ReasonCode::BAD_USER_NAME_OR_PASSWORD, why.into())
}

impl Logins {
    /// Whether the client's certificate replaces a password.
    pub(super) fn takes_certificate_as_login(
        &self,
        credentials: &Credentials,
        cluster: &impl Replicated,
    ) -> bool {
        self.certificate_is_login.unwrap_or_else(|| {
            credentials.username_is_proved || cluster.is_lenient(Check::Certificates)
        })
    }

    /// The key `mqtt.peer_cert_as_login` and whether it is set, if an upgraded cluster has another
    /// default for it.
    pub(super) fn certificate_setting(&self) -> Option<(String, bool)> {
        let is_concerned = self.verifies_clients
            && !self.names_need_proof
            && self.username_from == Some(PeerCertAsUsername::Disabled);
        is_concerned
            .then(|| ("mqtt.peer_cert_as_login".into(), self.certificate_is_login.is_some()))
    }

    /// The login that a certificate gives, if it may replace the password. `None` if it does not decide.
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
    use super::super::Claim;
    use super::super::tests::Cluster;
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
        match logins.claim(credentials, &Cluster::default()) {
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
        let claim = logins.claim(&with(""), &Cluster::with_user("g"));
        assert!(matches!(claim, Claim::Password { user: Some(_), .. }));
    }

    #[test]
    fn certificate_replaces_the_password_only_if_it_supplies_the_username_or_is_told_to() {
        for (username_is_proved, certificate_is_login, is_upgraded, is_admitted) in [
            (false, None, false, false),
            (false, None, true, true),
            (false, Some(false), true, false),
            (false, Some(true), false, true),
            (true, None, false, true),
            (true, Some(false), false, false),
        ] {
            let logins = Logins { certificate_is_login, ..logins(PeerCertAsUsername::Cn) };
            for password in [None, Some("".into())] {
                let device =
                    Credentials { username_is_proved, password, ..device("CN=g", Some("g")) };
                let claim = logins.claim(&device, &Cluster { user: None, is_upgraded });
                let is_in = matches!(claim, Claim::Decided(Authenticated::Allowed { .. }));
                assert_eq!(is_in, is_admitted, "{device:?} {certificate_is_login:?} {is_upgraded}");
            }
        }
    }

    #[test]
    fn certificate_owns_its_session_among_anonymous_clients_but_is_no_user() {
        let logins = Logins { allow_anonymous: true, ..logins(PeerCertAsUsername::Disabled) };
        let named = |name| Credentials { username_is_proved: false, ..device("S", Some(name)) };
        assert_eq!(principal(&logins, &named("g")).unwrap(), "cert:g");
        assert_eq!(principal(&logins, &named("removed")), None);
        let other = Credentials { username: Some("other".into()), ..named("g") };
        assert_eq!(principal(&logins, &other).unwrap(), ANONYMOUS);
        let claim = logins.claim(&named("g"), &Cluster::with_user("g"));
        assert_eq!(claim, Claim::Decided(needs_password()));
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
