//! Verifies signed JSON Web Tokens (RFC 7515, 7519). Keys come from the configuration only, never
//! from the token, and the type of the key decides which algorithms it accepts.

mod key;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::Value;

use self::key::Algorithm;
use crate::acl::BadClientAcl;
use crate::grant::{Accepted, Grant};
use crate::json_value::{boolean, plain, timestamp_ms};
use crate::template::{Stage, Template, UnknownPlaceholder, Values};

pub use key::{BadKey, KeySet};

/// An `exp` claim beyond this time (after the year 33,000) is taken to be in milliseconds instead
/// of seconds, and is rescaled so that the token still expires.
const MILLISECONDS_FROM_MS: u64 = 1_000_000_000_000_000;

/// Why a token is refused. Messages never quote the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error("the client sent no JWT")]
    NotJwt,
    #[error("the token is unsigned (algorithm none)")]
    Unsigned,
    #[error("the token uses an unsupported algorithm or a critical header extension")]
    Unsupported,
    #[error("the token is signed with an unknown key")]
    UnknownKey,
    #[error("the signature of the token is wrong")]
    Signature,
    #[error("the token expired {0} s ago")]
    Expired(u64),
    #[error("the token is not valid for another {0} s; check the clocks or set `leeway`")]
    NotYetValid(u64),
    #[error("the claim `{0}` of the token is missing or has the wrong value")]
    Claim(String),
    #[error(
        "the token has the claim `aud`, but no audience is configured; set `verify_claims.aud`, or \
         `strict_claims = false`"
    )]
    Audience,
    #[error(transparent)]
    Acl(#[from] BadClientAcl),
}

/// A token whose signature is still to be checked.
pub struct Token<'a> {
    algorithm: Algorithm,
    key_id: Option<String>,
    signed: &'a str,
    payload: &'a str,
    signature: Vec<u8>,
}

/// The claims of a token with a valid signature.
pub struct Claims(Value);

impl<'a> Token<'a> {
    /// # Errors
    /// If the bytes are not a JWT, or the token is unsigned or uses an unsupported algorithm or
    /// extension.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BadToken> {
        let text = std::str::from_utf8(bytes.trim_ascii()).map_err(|_| BadToken::NotJwt)?;
        let (signed, signature) = text.rsplit_once('.').ok_or(BadToken::NotJwt)?;
        let (header, payload) = signed.split_once('.').ok_or(BadToken::NotJwt)?;
        let header = object(header)?;
        let name = header["alg"].as_str().ok_or(BadToken::NotJwt)?;
        if name.eq_ignore_ascii_case("none") {
            return Err(BadToken::Unsigned);
        }
        let algorithm = name.parse::<Algorithm>().ok().filter(|_| header["crit"].is_null());
        Ok(Self {
            algorithm: algorithm.ok_or(BadToken::Unsupported)?,
            key_id: header["kid"].as_str().map(str::to_owned),
            signed,
            payload,
            signature: base64url(signature).ok_or(BadToken::NotJwt)?,
        })
    }

    /// Whether a newer JWKS might verify the token after it failed with `error`.
    pub fn may_need_new_keys(&self, error: &BadToken) -> bool {
        !self.algorithm.is_hmac() && (*error == BadToken::UnknownKey || self.key_id.is_none())
    }

    /// # Errors
    /// If none of `keys` verifies the signature.
    pub fn verify(&self, keys: &KeySet) -> Result<Claims, BadToken> {
        keys.verify(self)?;
        object(self.payload).map(Claims)
    }
}

/// What happens to a connected client when its token expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    EndsConnection,
    /// The client stays connected, but can no longer publish or subscribe.
    EndsRights,
    EndsNothing,
}

/// The rules for validating the claims of a token.
pub struct ClaimRules {
    expected: Vec<(String, Template)>,
    acl_claim: String,
    leeway_ms: u64,
    expiry: Expiry,
}

impl ClaimRules {
    /// Creates the rules; `expected` lists the required claims with their values.
    ///
    /// # Errors
    /// When an expected value has an unknown placeholder.
    pub fn new(
        expected: &[(String, String)],
        acl_claim: &str,
        leeway_ms: u64,
        expiry: Expiry,
    ) -> Result<Self, UnknownPlaceholder> {
        let expected = expected.iter().map(|(name, value)| {
            Ok((name.clone(), Template::parse(value, Stage::Authentication)?))
        });
        let expected = expected.collect::<Result<_, _>>()?;
        Ok(Self { expected, acl_claim: acl_claim.to_owned(), leeway_ms, expiry })
    }

    /// Whether a claim must match the username, so that every accepted token proves it.
    pub fn ties_username(&self) -> bool {
        self.expected.iter().any(|(_, value)| value.has_username())
    }

    /// # Errors
    /// If the token is for an audience, and none is expected (RFC 7519 §4.1.3). [`Self::check`]
    /// compares an expected one.
    pub fn check_audience(&self, Claims(claims): &Claims) -> Result<(), BadToken> {
        let is_expected = self.expected.iter().any(|(name, _)| name == "aud");
        if is_expected || claims["aud"].is_null() { Ok(()) } else { Err(BadToken::Audience) }
    }

    /// # Errors
    /// The first claim that is invalid or does not have the expected value.
    pub fn check(
        &self,
        Claims(claims): &Claims,
        values: &Values<'_>,
        now_ms: u64,
    ) -> Result<Accepted, BadToken> {
        let time = |name: &str| {
            let read = |value| timestamp_ms(value).ok_or_else(|| BadToken::Claim(name.to_owned()));
            claims.get(name).map(read).transpose()
        };
        let expires_at_ms = time("exp")?
            .map(|at| if at >= MILLISECONDS_FROM_MS { at / 1_000 } else { at })
            .map(|at| at.saturating_add(self.leeway_ms));
        if let Some(at) = expires_at_ms.filter(|at| *at <= now_ms) {
            return Err(BadToken::Expired((now_ms - at + self.leeway_ms) / 1_000));
        }
        if let Some(at) = time("nbf")?.filter(|at| at.saturating_sub(self.leeway_ms) > now_ms) {
            return Err(BadToken::NotYetValid((at - now_ms).div_ceil(1_000)));
        }
        for (name, expected) in &self.expected {
            let expected = expected.render(values);
            let fits = |value: &Value| !value.is_null() && plain(value).as_bytes() == expected;
            let holds = match &claims[name] {
                Value::Array(items) => items.iter().any(fits),
                value => fits(value),
            };
            if !holds || expected.is_empty() {
                return Err(BadToken::Claim(name.clone()));
            }
        }
        let expires_at_ms = expires_at_ms.filter(|_| self.expiry != Expiry::EndsNothing);
        let grant = Grant::new(&claims[&self.acl_claim], &claims["client_attrs"], expires_at_ms)?;
        Ok(Accepted {
            is_superuser: boolean(&claims["is_superuser"]).unwrap_or(false),
            subject: claims.get("sub").filter(|subject| !subject.is_null()).map(plain),
            grant: if self.expiry == Expiry::EndsRights {
                grant.ending_rights_only()
            } else {
                grant
            },
        })
    }
}

fn object(part: &str) -> Result<Value, BadToken> {
    let json = base64url(part).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    json.filter(Value::is_object).ok_or(BadToken::NotJwt)
}

/// Decodes base64url leniently, because some issuers add padding or use the standard alphabet.
fn base64url(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests;
