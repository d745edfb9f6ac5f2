//! Describes the authenticators and rule sources for REST. Each field is chosen here, so that no
//! secret is shown: of a URL only the origin, and no header, body or key.

use spanmq_api::ports::{
    AuthenticatorInfo, AuthorizationCache, AuthorizationSettings, PasswordHashInfo, RuleSourceInfo,
};
use spanmq_config::{
    AclSource, AclSourceType, AuthBackend, Authenticator, AuthorizationConfig, Config, DenyAction,
    HashName, Mechanism,
};

use super::services::origin;

fn is_built_in(of: &Authenticator) -> bool {
    of.mechanism == Mechanism::PasswordBased && of.backend == AuthBackend::BuiltInDatabase
}

/// The authentication chain. The users of the cluster cannot be turned off, and come first unless an
/// enabled entry places them.
pub(crate) fn authenticators(config: &Config) -> Vec<AuthenticatorInfo> {
    let listed = config.authentication.iter().filter(|it| it.enable || !is_built_in(it));
    let implied = (!listed.clone().any(is_built_in)).then(Authenticator::default);
    implied.iter().chain(listed).map(authenticator).collect()
}

fn authenticator(of: &Authenticator) -> AuthenticatorInfo {
    let mechanism = of.mechanism.as_str().to_owned();
    let backend = (of.mechanism == Mechanism::PasswordBased).then(|| of.backend.as_str());
    let is_http = backend.is_some() && of.backend == AuthBackend::Http;
    let hash = &of.password_hash_algorithm;
    let name = hash.imported();
    let is_digest =
        matches!(name, HashName::Md5 | HashName::Sha | HashName::Sha256 | HashName::Sha512);
    AuthenticatorInfo {
        id: backend.map_or_else(|| mechanism.clone(), |backend| format!("{mechanism}:{backend}")),
        mechanism,
        backend: backend.map(str::to_owned),
        enable: of.enable,
        user_id_type: of.user_id_type.as_str().to_owned(),
        password_hash_algorithm: is_built_in(of).then(|| PasswordHashInfo {
            name: name.as_str().to_owned(),
            salt_position: is_digest.then(|| hash.salt_position.as_str().to_owned()),
        }),
        url: of.url.as_deref().filter(|_| is_http).and_then(origin),
        warnings: Vec::new(),
    }
}

/// The rule sources in the order in which they are checked. `of_cluster` names the cluster's rules,
/// if it has any.
pub(crate) fn sources(
    config: &AuthorizationConfig,
    of_cluster: Option<&str>,
) -> Vec<RuleSourceInfo> {
    let kind = AclSourceType::BuiltInDatabase;
    let is_listed = config.sources.iter().any(|it| it.kind == kind);
    let database = (!is_listed).then(|| AclSource { kind, ..AclSource::default() });
    let of_cluster =
        of_cluster.map(|it| AclSource { path: Some(it.into()), ..AclSource::default() });
    database.iter().chain(&of_cluster).chain(&config.sources).map(source).collect()
}

fn source(of: &AclSource) -> RuleSourceInfo {
    let path = of.path.as_ref().filter(|_| of.kind == AclSourceType::File);
    RuleSourceInfo {
        kind: of.kind.as_str().to_owned(),
        enable: of.enable,
        max_rules: (of.kind == AclSourceType::BuiltInDatabase).then_some(of.max_rules),
        path: path.map(|path| path.display().to_string()),
        url: of.url.as_deref().filter(|_| of.kind == AclSourceType::Http).and_then(origin),
    }
}

/// `no_match` and `deny_action` are the values in force, which may differ from those of `config`.
pub(crate) fn settings(
    config: &AuthorizationConfig,
    no_match: &str,
    deny_action: DenyAction,
) -> AuthorizationSettings {
    let cache = &config.cache;
    AuthorizationSettings {
        no_match: Some(no_match.to_owned()),
        deny_action: Some(deny_action.as_str().to_owned()),
        cache: Some(AuthorizationCache {
            enable: Some(cache.enable),
            max_size: Some(cache.max_size),
            ttl: Some(humantime::format_duration(cache.ttl).to_string()),
            excludes: Some(cache.excludes.clone()),
        }),
    }
}
