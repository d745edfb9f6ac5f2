use serde_json::json;

use super::*;

fn verify(token: &str, keys: &KeySet) -> Result<(), BadToken> {
    Token::parse(token.as_bytes())?.verify(keys).map(drop)
}

fn check(claims: Value, leeway_ms: u64) -> Result<Accepted, BadToken> {
    let expected = [("aud".to_owned(), "${username}".to_owned())];
    let values = Values { username: Some("7"), ..Values::default() };
    ClaimRules::new(&expected, "acl", leeway_ms, Expiry::EndsConnection).unwrap().check(
        &Claims(claims),
        &values,
        100_000,
    )
}

/// `signed.json` holds throwaway keys in each format, and tokens that PyJWT signed with them.
#[test]
fn token_verifies_only_with_its_own_key_for_every_algorithm_and_key_format() {
    let signers: Vec<Value> = serde_json::from_str(include_str!("signed.json")).unwrap();
    let texts = |list: &Value| list.as_array().unwrap().iter().map(plain).collect::<Vec<_>>();
    for owner in &signers {
        for key in texts(&owner["keys"]) {
            let keys = match owner["kind"] == "hmac" {
                true => KeySet::from_secret(&key, true).unwrap(),
                false => KeySet::from_public(&key.replace('\n', "\r\n  ")).unwrap(),
            };
            for signer in &signers {
                for token in texts(&signer["tokens"]) {
                    assert_eq!(verify(&token, &keys).is_ok(), signer == owner, "{key} {token}");
                    assert!(verify(&token.replacen(".e", ".f", 1), &keys).is_err());
                }
            }
        }
    }
}

#[test]
fn unsigned_tokens_and_critical_extensions_are_refused() {
    for (header, error) in [
        (json!({ "alg": "None" }), BadToken::Unsigned),
        (json!({ "alg": "HS256", "crit": ["x"] }), BadToken::Unsupported),
        (json!({ "alg": "HS256" }), BadToken::Signature),
        (json!([]), BadToken::NotJwt),
    ] {
        let token = format!("{}.e30.", BASE64_URL_SAFE_NO_PAD.encode(header.to_string()));
        assert_eq!(verify(&token, &KeySet::from_secret("s", false).unwrap()), Err(error));
    }
}

#[test]
fn token_is_accepted_only_if_its_claim_equals_or_lists_the_expected_value() {
    for audience in [json!("7"), json!(7), json!(["a", "7"])] {
        assert!(check(json!({ "aud": audience }), 0).is_ok());
    }
    for claims in [json!({}), json!({ "aud": [] }), json!({ "aud": "77" })] {
        assert_eq!(check(claims, 0), Err(BadToken::Claim("aud".into())));
    }
}

#[test]
fn exp_and_nbf_are_enforced_even_if_quoted_or_fractional() {
    let expiry =
        |at: Value| check(json!({ "aud": 7, "exp": at }), 0).map(|ok| ok.grant.expires_at_ms());
    assert_eq!(expiry(json!(100.5)), Ok(Some(100_500)));
    assert_eq!(expiry(json!("90")), Err(BadToken::Expired(10)));
    assert_eq!(expiry(json!(-1)), Err(BadToken::Expired(100)));
    assert_eq!(expiry(json!("soon")), Err(BadToken::Claim("exp".into())));
    assert_eq!(check(json!({ "aud": 7, "nbf": 102 }), 0), Err(BadToken::NotYetValid(2)));
    assert!(check(json!({ "aud": 7, "nbf": 102, "iat": 500, "exp": 99 }), 2_000).is_ok());
}

#[test]
fn exp_in_milliseconds_is_detected_and_enforced() {
    let (rules, now_ms) =
        (ClaimRules::new(&[], "acl", 0, Expiry::EndsConnection).unwrap(), 1_800_000_000_000);
    let expiry = |at: u64| {
        let accepted = rules.check(&Claims(json!({ "exp": at })), &Values::default(), now_ms);
        accepted.map(|ok| ok.grant.expires_at_ms())
    };
    assert_eq!(expiry(now_ms - 60_000), Err(BadToken::Expired(60)));
    assert_eq!(expiry(now_ms + 60_000), Ok(Some(now_ms + 60_000)));
    // The end of the year 9999, in seconds.
    assert_eq!(expiry(253_402_300_799), Ok(Some(253_402_300_799_000)));
}

#[test]
fn client_attrs_placeholders_are_unavailable_in_authentication() {
    let error = |text, stage| Template::parse(text, stage).err().map(|it| it.to_string());
    let offers = |stage| error("${cert_pem}", stage).unwrap().contains("client_attrs.NAME");
    assert!(offers(Stage::Authorization) && !offers(Stage::Authentication));
    assert!(error("${client_attrs.site}", Stage::Authentication).is_some());
    assert_eq!(error("${client_attrs.site}", Stage::Authorization), None);
}

fn expecting(name: &str, value: &str) -> ClaimRules {
    ClaimRules::new(&[(name.into(), value.into())], "acl", 0, Expiry::EndsConnection).unwrap()
}

#[test]
fn token_with_an_audience_needs_an_expected_one() {
    let check = |name, claims| expecting(name, "mqtt").check_audience(&Claims(claims));
    for audience in [json!("mqtt"), json!(["mqtt", "web"]), json!([]), json!("")] {
        assert_eq!(check("iss", json!({ "aud": audience })), Err(BadToken::Audience));
        assert_eq!(check("aud", json!({ "aud": audience })), Ok(()));
    }
    assert_eq!(check("iss", json!({})), Ok(()));
}

#[test]
fn only_the_username_placeholder_ties_the_username() {
    let values = ["${username}", "trucks/${username}", "${clientid}", "${$}{username}", "username"];
    let ties = values.map(|value| expecting("name", value).ties_username());
    assert_eq!(ties, [true, true, false, false, false]);
}
