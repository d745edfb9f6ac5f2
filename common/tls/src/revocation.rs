//! Checks client certificates against certificate revocation lists (CRLs). Version 1 lists, which
//! `openssl ca` writes without a CRL number, are accepted too.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::extensions::{DistributionPointName, GeneralName, ParsedExtension};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::pem::sections;
use crate::source::{BadFile, Problem, Source};

const LABEL: &str = "X509 CRL";
/// Maximum number of certificates that are checked in one chain.
const CHAIN_MAX: usize = 16;

/// A parsed certificate revocation list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevocationList {
    issuer: Vec<u8>,
    serials: HashSet<Vec<u8>>,
    /// When the list was issued, in Unix seconds.
    pub issued_s: i64,
    /// When the next list is due, in Unix seconds.
    pub next_update_s: Option<i64>,
}

impl RevocationList {
    /// Reads all lists in a PEM or DER file. Like the CA file, it is trusted without a signature
    /// check.
    ///
    /// # Errors
    /// The file cannot be read, or holds no list.
    pub fn read(file: &Path) -> Result<Vec<Self>, BadFile> {
        let source = Source::File(file);
        Self::parse(&source.read()?, None).map_err(|problem| source.bad(problem))
    }

    /// Parses a downloaded list and verifies that `issuer` signed it.
    ///
    /// # Errors
    /// The bytes are not a revocation list, or `issuer` has not signed it.
    pub fn signed_by(bytes: &[u8], issuer: &CertificateDer<'_>) -> Result<Self, Problem> {
        let issuer =
            parse(issuer).ok_or_else(|| Problem::Damaged("the issuer's certificate".into()))?;
        Self::parse(bytes, Some(&issuer)).map(|mut lists| lists.swap_remove(0))
    }

    /// The number of revoked certificates in the list.
    #[must_use]
    pub fn revoked(&self) -> usize {
        self.serials.len()
    }

    /// Parses one or more lists, and verifies their signatures if `signer` is given.
    fn parse(bytes: &[u8], signer: Option<&X509Certificate<'_>>) -> Result<Vec<Self>, Problem> {
        let Ok(sections) = sections(bytes) else { return Ok(vec![Self::of_der(bytes, signer)?]) };
        let (mut lists, mut others) = (Vec::new(), Vec::new());
        for section in sections {
            match section? {
                other if other.label != LABEL => others.push(other.label),
                list => lists.push(Self::of_der(
                    &list.decode::<CertificateRevocationListDer<'_>>(LABEL)?,
                    signer,
                )?),
            }
        }
        if lists.is_empty() {
            return Err(Problem::Other { wanted: "revocation list", found: others.join(", ") });
        }
        Ok(lists)
    }

    fn of_der(der: &[u8], signer: Option<&X509Certificate<'_>>) -> Result<Self, Problem> {
        let damaged = |_| Problem::Damaged("no revocation list found in PEM or DER format".into());
        let (_, list) = CertificateRevocationList::from_der(der).map_err(damaged)?;
        if signer.is_some_and(|signer| list.verify_signature(signer.public_key()).is_err()) {
            return Err(Problem::NotSigned);
        }
        Ok(Self {
            issuer: list.issuer().as_raw().to_vec(),
            serials: list.iter_revoked_certificates().map(|it| it.serial().to_bytes_be()).collect(),
            issued_s: list.last_update().timestamp(),
            next_update_s: list.next_update().map(|at| at.timestamp()),
        })
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed)
}

/// The parts of a client's certificate chain that a revocation check needs.
#[derive(Debug, Default)]
pub struct ClientChain {
    subject: String,
    /// Issuer and serial number of the client's certificate, then of its intermediate CAs.
    ids: Vec<(Vec<u8>, Vec<u8>)>,
    /// The CRL URL in the client's certificate, and the CA that must have signed that list.
    source: Option<(String, CertificateDer<'static>)>,
}

impl ClientChain {
    /// Extracts the data for revocation checks from `shown`, the client's chain, which leads to one
    /// of `authorities`. With `fetches`, the CRL URL in the client's certificate is used too.
    #[must_use]
    pub fn new(
        shown: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'static>],
        fetches: bool,
    ) -> Self {
        let Some(own) = shown.first().and_then(parse) else { return Self::default() };
        let candidates = authorities.iter().chain(shown.iter().skip(1).take(CHAIN_MAX));
        let candidates: Vec<_> = candidates.filter_map(|der| Some((parse(der)?, der))).collect();
        let issuer_of = |child: &X509Certificate<'_>| {
            candidates.iter().find(|(parent, _)| {
                parent.subject().as_raw() == child.issuer().as_raw()
                    && child.verify_signature(Some(parent.public_key())).is_ok()
            })
        };
        let is_root = |it: &X509Certificate<'_>| it.subject().as_raw() == it.issuer().as_raw();
        let chain = std::iter::successors(Some(&own), |child| {
            issuer_of(child).map(|(parent, _)| parent).filter(|parent| !is_root(parent))
        });
        let source = || Some((list_url(&own)?, issuer_of(&own)?.1.clone().into_owned()));
        Self {
            subject: own.subject().to_string(),
            ids: chain
                .take(CHAIN_MAX)
                .map(|it| (it.issuer().as_raw().to_vec(), it.serial.to_bytes_be()))
                .collect(),
            source: fetches.then(source).flatten(),
        }
    }

    /// The subject of the client's certificate.
    #[must_use]
    pub fn subject(&self) -> &str {
        &self.subject
    }
}

/// The certificate's first `http://` CRL URL. RFC 5280 intends plain HTTP, as a CRL is signed.
fn list_url(certificate: &X509Certificate<'_>) -> Option<String> {
    let points = certificate.iter_extensions().find_map(|it| match it.parsed_extension() {
        ParsedExtension::CRLDistributionPoints(points) => Some(points),
        _ => None,
    })?;
    let mut names = points.iter().flat_map(|point| match &point.distribution_point {
        Some(DistributionPointName::FullName(names)) => names.as_slice(),
        _ => &[],
    });
    names.find_map(|name| match name {
        GeneralName::URI(url) if url.starts_with("http://") => Some((*url).to_owned()),
        _ => None,
    })
}

/// The revocation status of a client's certificate.
#[derive(Debug, PartialEq, Eq)]
pub enum RevocationStatus {
    /// The issuer's revocation list does not contain the certificate.
    Good,
    /// The client's certificate, or an intermediate CA in its chain, is revoked.
    Revoked,
    /// No revocation list is available for the certificate's issuer.
    NoList,
    /// The issuer's revocation list has to be downloaded first.
    Fetch {
        /// The URL of the revocation list.
        url: String,
        /// The CA that must have signed the list.
        issuer: CertificateDer<'static>,
    },
}

/// The revocation lists of one listener.
#[derive(Debug, Default)]
pub struct Revocations {
    /// The lists from the listener's CRL file.
    pub from_file: Vec<RevocationList>,
    /// Downloaded lists by URL; `None` if every download has failed so far.
    pub fetched: HashMap<String, Option<RevocationList>>,
}

impl Revocations {
    /// All available lists, from the file and downloaded.
    pub fn lists(&self) -> impl Iterator<Item = &RevocationList> {
        self.from_file.iter().chain(self.fetched.values().flatten())
    }

    /// Whether any list revokes a certificate of the chain.
    #[must_use]
    pub fn is_revoked(&self, chain: &ClientChain) -> bool {
        let names = |list: &RevocationList| {
            chain
                .ids
                .iter()
                .any(|(issuer, serial)| *issuer == list.issuer && list.serials.contains(serial))
        };
        self.lists().any(names)
    }

    /// The revocation status of a client's chain, which decides whether it may connect.
    #[must_use]
    pub fn revocation_status(&self, chain: &ClientChain) -> RevocationStatus {
        if self.is_revoked(chain) {
            return RevocationStatus::Revoked;
        }
        let is_own = |list: &RevocationList| {
            chain.ids.first().is_some_and(|(issuer, _)| *issuer == list.issuer)
        };
        match chain.source.as_ref().map(|(url, issuer)| (self.fetched.get(url), url, issuer)) {
            Some((None, url, issuer)) => {
                RevocationStatus::Fetch { url: url.clone(), issuer: issuer.clone() }
            }
            Some((Some(Some(list)), ..)) if is_own(list) => RevocationStatus::Good,
            _ if self.from_file.iter().any(is_own) => RevocationStatus::Good,
            _ => RevocationStatus::NoList,
        }
    }
}
