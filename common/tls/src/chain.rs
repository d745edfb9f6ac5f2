//! Builds the certificate chain to present: the leaf first, each followed by its issuer.

use rustls_pki_types::CertificateDer;

use crate::certificate::Certificate;

/// Orders `given` into a chain that starts at the leaf, whose index is `own`, and adds missing
/// intermediates from `authorities`. The root is not added: a client that lacks it would not trust
/// it anyway. Unrelated certificates in `given` are kept at the end.
pub(crate) fn complete(
    own: usize,
    mut given: Vec<CertificateDer<'static>>,
    authorities: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    if own >= given.len() {
        return given;
    }
    let mut chain = vec![given.remove(own)];
    while let Some(issuer) = issuer(&chain, &given, authorities) {
        given.retain(|certificate| *certificate != issuer);
        chain.push(issuer);
    }
    chain.append(&mut given);
    chain
}

/// Finds the issuer of the chain's last certificate. If a CA was renewed with the same key, there
/// may be two candidates; the one that expires later is chosen.
fn issuer(
    chain: &[CertificateDer<'static>],
    given: &[CertificateDer<'static>],
    authorities: &[CertificateDer<'static>],
) -> Option<CertificateDer<'static>> {
    let last = Certificate::read(chain.last()?).filter(|last| !last.is_its_own_issuer())?;
    let among = |certificates: &[CertificateDer<'static>]| {
        let issuers = certificates.iter().filter(|der| !chain.contains(der)).filter_map(|der| {
            let issuer = Certificate::read(der).filter(|issuer| last.is_issued_by(issuer))?;
            Some((issuer.is_its_own_issuer(), issuer.not_after(), der.clone()))
        });
        // Prefer a root, which ends the chain. The same CA may also exist cross-signed by an older
        // root for legacy clients, and other clients reject that chain once it has expired.
        issuers.max_by_key(|(is_root, not_after, _)| (*is_root, *not_after))
    };
    let of_ours = || among(authorities).filter(|(is_root, ..)| !is_root);
    among(given).or_else(of_ours).map(|(.., der)| der)
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    struct Authority(CertificateDer<'static>, Issuer<'static, KeyPair>);

    fn params(name: &str, is_ca: bool) -> CertificateParams {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.use_authority_key_identifier_extension = true;
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params
    }

    fn root() -> Authority {
        root_named("root")
    }

    fn root_named(name: &str) -> Authority {
        let (params, key) = (params(name, true), KeyPair::generate().unwrap());
        let certificate = params.self_signed(&key).unwrap();
        Authority(certificate.der().clone(), Issuer::new(params, key))
    }

    impl Authority {
        fn below(&self, name: &str) -> Self {
            let (params, key) = (params(name, true), KeyPair::generate().unwrap());
            let certificate = params.signed_by(&key, &self.1).unwrap();
            Self(certificate.der().clone(), Issuer::new(params, key))
        }
    }

    #[test]
    fn leaf_is_completed_with_intermediates_but_not_the_root() {
        let root = root();
        let first = root.below("first");
        let second = first.below("second");
        let own = second.below("own");
        let authorities = [root.0.clone(), second.0.clone(), first.0.clone()];
        let chain = complete(0, vec![own.0.clone()], &authorities);
        assert_eq!(chain, [own.0, second.0, first.0]);
    }

    #[test]
    fn unordered_chain_is_sorted_and_keeps_all_certificates() {
        let root = root();
        let first = root.below("first");
        let own = first.below("own");
        let stranger = self::root();
        let given = vec![root.0.clone(), stranger.0.clone(), first.0.clone(), own.0.clone()];
        let chain = complete(3, given, &[]);
        assert_eq!(chain, [own.0.clone(), first.0.clone(), root.0.clone(), stranger.0]);
        let in_order = vec![own.0, first.0, root.0.clone()];
        assert_eq!(complete(0, in_order.clone(), &[root.0]), in_order);
    }

    #[test]
    fn chain_omits_a_ca_that_has_the_issuer_name_but_another_key() {
        let root = root();
        let (former, now) = (root.below("works"), root.below("works"));
        let own = now.below("own");
        let chain = complete(0, vec![own.0.clone()], &[former.0, now.0.clone()]);
        assert_eq!(chain, [own.0, now.0]);
    }

    #[test]
    fn cross_signed_ca_is_omitted_if_its_root_is_known() {
        let (root, older) = (root(), root_named("older"));
        let own = root.below("own");
        let key = KeyPair::from_pem(&root.1.key().serialize_pem()).unwrap();
        let crossed = params("root", true).signed_by(&key, &older.1).unwrap().der().clone();
        let authorities = [crossed.clone(), root.0.clone(), older.0];
        assert_eq!(complete(0, vec![own.0.clone()], &authorities), std::slice::from_ref(&own.0));
        // Without the root, the chain continues with the cross-signed certificate.
        assert_eq!(complete(0, vec![own.0.clone()], &authorities[..1]), [own.0, crossed]);
    }

    #[test]
    fn chain_building_stops_at_an_issuer_cycle() {
        let (one, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let issuer = |name: &str, key: &KeyPair| {
            let key = KeyPair::from_pem(&key.serialize_pem()).unwrap();
            let mut params = params(name, true);
            params.use_authority_key_identifier_extension = false;
            Issuer::new(params, key)
        };
        let sign = |name: &str, key: &KeyPair, issuer: &Issuer<'static, KeyPair>| {
            params(name, true).signed_by(key, issuer).unwrap().der().clone()
        };
        let a = sign("a", &one, &issuer("b", &other));
        let b = sign("b", &other, &issuer("a", &one));
        assert_eq!(complete(0, vec![a.clone()], &[a.clone(), b.clone()]), [a, b]);
    }
}
