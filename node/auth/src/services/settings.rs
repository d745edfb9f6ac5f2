//! Builds a [`Service`] from the configuration. Reads files, but opens no connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::ServerName;
use spanmq_access::Stage;
use spanmq_access::http::{CacheLimits, Method, RequestTemplate, ResponseCache};
use spanmq_config::{
    AclSource, Authenticator, ClientTls, HttpMethod, NodeCache, RequestBody, Secret, TlsVerify,
    TlsVersion,
};
use spanmq_http::Uri;
use spanmq_tls::{Identity, ServerTrust, Source};
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;

use super::pool::Pool;
use super::queue::Queue;
use super::{Service, Stats};

pub(crate) struct Settings<'a> {
    stage: Stage,
    url: Option<&'a str>,
    method: HttpMethod,
    headers: &'a BTreeMap<String, Secret>,
    body: Option<&'a RequestBody>,
    pool_size: u32,
    connect_timeout: Duration,
    request_timeout: Duration,
    tls: &'a ClientTls,
    cache: Option<&'a NodeCache>,
}

impl<'a> Settings<'a> {
    pub(crate) fn authentication(of: &'a Authenticator, cache: Option<&'a NodeCache>) -> Self {
        Self {
            stage: Stage::Authentication,
            url: of.url.as_deref(),
            method: of.method,
            headers: &of.headers,
            body: of.body.as_ref(),
            pool_size: of.pool_size,
            connect_timeout: of.connect_timeout,
            request_timeout: of.request_timeout,
            tls: &of.ssl,
            cache,
        }
    }

    pub(crate) fn jwks(of: &'a Authenticator) -> Self {
        Self {
            url: of.endpoint.as_deref(),
            method: HttpMethod::Get,
            body: None,
            ..Self::authentication(of, None)
        }
    }

    pub(crate) fn authorization(of: &'a AclSource, cache: &'a NodeCache) -> Self {
        Self {
            stage: Stage::Authorization,
            url: of.url.as_deref(),
            method: of.method,
            headers: &of.headers,
            body: of.body.as_ref(),
            pool_size: of.pool_size,
            connect_timeout: of.connect_timeout,
            request_timeout: of.request_timeout,
            tls: &of.ssl,
            cache: Some(cache),
        }
    }

    pub(crate) fn build(&self, stats: &Arc<Stats>) -> anyhow::Result<Arc<Service>> {
        let (origin, target) = split(self.url.unwrap_or_default())?;
        let headers: Vec<_> =
            self.headers.iter().map(|(name, value)| (name.as_str(), value.reveal())).collect();
        let method = if self.method == HttpMethod::Get { Method::Get } else { Method::Post };
        let body = self.body.cloned().unwrap_or_default();
        let cache = self.cache.filter(|cache| cache.enable).map(|cache| CacheLimits {
            ttl: cache.cache_ttl,
            entries_max: cache.max_count.finite().map_or(usize::MAX, |count| count as usize),
            bytes_max: cache.max_memory.finite().map_or(usize::MAX, |size| size.0 as usize),
        });
        Ok(Arc::new(Service {
            template: RequestTemplate::new(self.stage, method, &target, &headers, &body.0)?,
            pool: self.pool(origin)?,
            origin: origin.to_owned(),
            queue: Queue::new(self.pool_size as usize),
            connections: Arc::new(Semaphore::new(self.pool_size as usize)),
            unanswered: 0.into(),
            probe: Arc::new(Semaphore::new(1)),
            cache: cache.map(|limits| Mutex::new(ResponseCache::new(limits, rand::random()))),
            started: spanmq_clock::Instant::now(),
            stats: stats.clone(),
        }))
    }

    fn pool(&self, origin: &str) -> anyhow::Result<Pool> {
        let uri: Uri = origin.parse().context("the host or port of the URL is invalid")?;
        let host = uri.host().filter(|host| !host.is_empty()).context("the URL has no host")?;
        ensure!(
            uri.port_u16().is_some() || origin.ends_with(host),
            "the port of the URL is invalid"
        );
        let host = host.trim_matches(['[', ']']);
        let is_https = origin.starts_with("https");
        ensure!(
            is_https || !self.tls.enable,
            "ssl.enable is true, so the URL must start with https://"
        );
        Ok(Pool {
            origin: origin.to_owned(),
            address: (host.to_owned(), uri.port_u16().unwrap_or(if is_https { 443 } else { 80 })),
            tls: is_https.then(|| connector(self.tls, host)).transpose().context("ssl")?,
            connect_timeout: self.connect_timeout,
            request_timeout: self.request_timeout,
            idle: Mutex::default(),
        })
    }
}

/// The scheme, host and port of a valid URL. The rest may hold a secret.
pub(crate) fn origin(url: &str) -> Option<String> {
    split(url).ok().map(|(origin, _)| origin.to_owned())
}

/// Splits a URL into its origin, and its path with the query.
fn split(url: &str) -> anyhow::Result<(&str, String)> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    let rest = rest.context("the URL must start with http:// or https://")?;
    let (origin, target) =
        url.split_at(url.len() - rest.len() + rest.find(['/', '?']).unwrap_or(rest.len()));
    ensure!(!origin.contains('@'), "move the credentials from the URL to an authorization header");
    ensure!(
        !origin.contains("${"),
        "placeholders are allowed in the path and query of the URL only"
    );
    let is_allowed = |c: char| c.is_ascii_graphic() && !"#<>\"`".contains(c);
    ensure!(url.chars().all(is_allowed), "percent-encode spaces and special characters in the URL");
    Ok((origin, format!("/{}", target.strip_prefix('/').unwrap_or(target))))
}

fn connector(tls: &ClientTls, host: &str) -> anyhow::Result<(TlsConnector, ServerName<'static>)> {
    let provider = spanmq_tls::provider();
    let authorities = tls.cacertfile.as_deref().map(Source::File);
    let trust = match (tls.verify, authorities) {
        (TlsVerify::VerifyNone, _) => ServerTrust::anybody(&provider),
        (_, Some(file)) => ServerTrust::new(spanmq_tls::certificates(file)?, &provider)?,
        (_, None) => ServerTrust::new(rustls_native_certs::load_native_certs().certs, &provider)
            .context("this system has no CA certificates; set cacertfile")?,
    };
    let versions = tls.versions.iter().map(|version| match version {
        TlsVersion::V1_3 => &rustls::version::TLS13,
        TlsVersion::V1_2 => &rustls::version::TLS12,
    });
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions.collect::<Vec<_>>())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let mut config =
        match [&tls.certfile, &tls.keyfile].map(|file| file.as_deref().map(Source::File)) {
            [Some(certificate), Some(key)] => {
                let password = tls.password.as_ref().map(Secret::reveal);
                let own = Identity { certificate, key, password, authorities }.load(&provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
            [None, None] => builder.with_no_client_auth(),
            _ => bail!("a client certificate needs both certfile and keyfile"),
        };
    let name = tls.server_name_indication.as_deref();
    config.enable_sni = name != Some("disable");
    let name = name.filter(|name| config.enable_sni && !name.is_empty()).unwrap_or(host);
    Ok((Arc::new(config).into(), name.to_owned().try_into().context("invalid server name")?))
}
