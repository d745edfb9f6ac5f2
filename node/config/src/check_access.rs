//! Validates the settings of authenticators and rule sources, and lists their secrets.

use std::collections::BTreeMap;
use std::path::Path;

use crate::Secret;
use crate::error::{Problem, Warning};
use crate::findings::{Findings, Origins};
use crate::model::{
    AclSourceType, AuthBackend, ClientTls, Config, JwtAlgorithm, Mechanism, TlsVerify,
};
use crate::origin::KeyPath;
use crate::scalars::in_folder;

/// One key of an authenticator or rule source: its name, whether it is set, and whether that kind
/// of entry requires it.
type Need = (&'static str, bool, bool);

fn element(list: &str, index: usize) -> KeyPath {
    KeyPath::of(list).child((index + 1).to_string())
}

/// Whether a problem can be ignored because it is in a disabled HTTP, JWT or rule database entry,
/// which may contain any EMQX setting.
pub(crate) fn is_in_disabled_entry(config: &Config, problem: &Problem) -> bool {
    let key = match problem {
        Problem::UnknownKey { key, .. } | Problem::BadValue { key, .. } => Some(key),
        Problem::Absent { keys, .. } => keys.first(),
        _ => None,
    };
    let is_in = |list, index| key.is_some_and(|key| key.starts_with(&element(list, index)));
    config.authentication.iter().enumerate().any(|(index, one)| {
        let is_external = one.mechanism == Mechanism::Jwt || one.backend == AuthBackend::Http;
        !one.enable && is_external && is_in("authentication", index)
    }) || config.authorization.sources.iter().enumerate().any(|(index, one)| {
        !one.enable && one.kind != AclSourceType::File && is_in("authorization.sources", index)
    })
}

pub(crate) fn rules(config: &Config, origin: &Origins<'_>, findings: &mut Findings) {
    for (index, one) in config.authentication.iter().enumerate().filter(|(_, one)| one.enable) {
        let (kind, needed) = match (one.mechanism, one.backend, one.algorithm) {
            (Mechanism::Jwt, ..) if one.use_jwks => ("use_jwks = true", "endpoint"),
            (Mechanism::Jwt, _, JwtAlgorithm::HmacBased) => ("algorithm = hmac-based", "secret"),
            (Mechanism::Jwt, ..) => ("algorithm = public-key", "public_key"),
            (_, AuthBackend::Http, _) => ("backend = http", "url"),
            _ => ("backend = built_in_database", ""),
        };
        let keys = [
            ("url", one.url.is_some()),
            ("endpoint", one.endpoint.is_some()),
            ("secret", one.secret.is_some()),
            ("public_key", one.public_key.is_some()),
            ("bootstrap_file", one.bootstrap_file.is_some() && !needed.is_empty()),
        ];
        let needs = keys.map(|(key, is_set)| (key, is_set, key == needed));
        let kind = format!("an authenticator with {kind}");
        entry(&element("authentication", index), &kind, &needs, &one.ssl, origin, findings);
    }
    let authorization = &config.authorization;
    let mut has_database = false;
    for (index, one) in authorization.sources.iter().enumerate().filter(|(_, one)| one.enable) {
        let is_http = one.kind == AclSourceType::Http;
        let is_database = one.kind == AclSourceType::BuiltInDatabase;
        let needs = [
            ("path", one.path.is_some(), one.kind == AclSourceType::File),
            ("url", one.url.is_some(), is_http),
            ("bootstrap_file", one.bootstrap_file.is_some() && !is_database, false),
        ];
        let (at, kind) = (element("authorization.sources", index), one.kind.as_str());
        entry(&at, &format!("a rule source of type {kind}"), &needs, &one.ssl, origin, findings);
        if is_database && std::mem::replace(&mut has_database, true) {
            findings
                .conflict(origin(&at), "there is only one built-in database; remove this source");
        }
        if is_http && authorization.check_on_delivery {
            let message = "`authorization.check_on_delivery` does not work with a source of type http; turn one of them off";
            findings.conflict(origin(&at), message);
        }
    }
}

fn entry(
    at: &KeyPath,
    kind: &str,
    needs: &[Need],
    tls: &ClientTls,
    origin: &Origins<'_>,
    findings: &mut Findings,
) {
    for &(key, is_set, is_needed) in needs {
        let key = at.child(key);
        if is_needed && !is_set {
            findings.missing(origin(at), key, &format!("{kind} needs it"));
        } else if is_set && !is_needed {
            let message = format!("`{key}` has no effect on {kind}; remove it or change the kind");
            findings.conflict(origin(&key), message);
        }
    }
    if tls.verify == TlsVerify::VerifyNone {
        let key = at.child("ssl").child("verify");
        let message = "anyone on the network path can pose as the service; use verify_peer".into();
        findings.warnings.push(Warning::Advice { origin: origin(&key), key, message });
    }
}

/// Resolves each `public_key` that is a relative path, rather than PEM text, against `base`.
pub(crate) fn rebase_keys(config: &mut Config, base: &Path) {
    let keys = config.authentication.iter_mut().filter_map(|one| one.public_key.as_mut());
    for key in keys.filter(|key| !key.contains("-----BEGIN")) {
        *key = in_folder(base, key.trim_start_matches("file://")).display().to_string();
    }
}

/// Returns all secret settings that may be given as `file://PATH`.
pub(crate) fn secrets(config: &mut Config) -> Vec<(KeyPath, &mut Secret)> {
    let mut all = vec![
        (KeyPath::of("dashboard.default_password"), config.dashboard.default_password.as_mut()),
        (KeyPath::of("cluster.join.token"), config.cluster.join.token.as_mut()),
        (
            KeyPath::of("dashboard.oidc.client_secret"),
            config.dashboard.oidc.as_mut().and_then(|oidc| oidc.client_secret.as_mut()),
        ),
    ];
    for (index, one) in config.authentication.iter_mut().enumerate().filter(|(_, one)| one.enable) {
        let at = element("authentication", index);
        all.push((at.child("secret"), one.secret.as_mut()));
        all.extend(of_service(&at, &mut one.headers, &mut one.ssl));
    }
    let sources = config.authorization.sources.iter_mut().enumerate();
    for (index, one) in sources.filter(|(_, one)| one.enable) {
        all.extend(of_service(
            &element("authorization.sources", index),
            &mut one.headers,
            &mut one.ssl,
        ));
    }
    all.into_iter().filter_map(|(key, secret)| Some((key, secret?))).collect()
}

fn of_service<'a>(
    at: &KeyPath,
    headers: &'a mut BTreeMap<String, Secret>,
    tls: &'a mut ClientTls,
) -> Vec<(KeyPath, Option<&'a mut Secret>)> {
    let headers =
        headers.iter_mut().map(|(name, value)| (at.child("headers").child(name), Some(value)));
    headers.chain([(at.child("ssl").child("password"), tls.password.as_mut())]).collect()
}
