use std::time::Duration;

use serde_json::{Value, json};

use super::request::FORM;
use super::*;
use crate::{Accepted, Action, ClientInfo, Stage, Values};

fn render(
    method: Method,
    headers: &[(&str, &str)],
    user: &str,
    password: &[u8],
) -> Result<Request, Unsendable> {
    let body = json!({ "p": "${password}", "cn": "${cert_common_name}", "n": 1 });
    let body = body.as_object().unwrap();
    let template =
        RequestTemplate::new(Stage::Authentication, method, "/u/${username}?v=1", headers, body);
    template.unwrap().render(&Values {
        username: Some(user),
        password: Some(password),
        ..Values::default()
    })
}

fn response(status: u16, body: &str) -> Response {
    Response { status, content_type: "application/json; charset=utf-8".into(), body: body.into() }
}

fn accepted(mut fields: Value) -> Result<Accepted, BadResponse> {
    fields["result"] = "allow".into();
    match response(200, &fields.to_string()).authentication()? {
        HttpDecision::Allow(accepted) => Ok(accepted),
        other => panic!("{other:?}"),
    }
}

#[test]
fn special_characters_reach_the_auth_service_unchanged_in_every_request_encoding() {
    let password = br#"a+b&c="%${username}"#;
    let json = render(Method::Post, &[], "x/y z", password).unwrap();
    assert_eq!(json.target, "/u/x%2Fy%20z?v=1");
    assert_eq!(json.body, br#"{"p":"a+b&c=\"%${username}","cn":"","n":1}"#);
    let encoded = "p=a%2Bb%26c%3D%22%25%24%7Busername%7D&cn=&n=1";
    let form = [("Content-Type", "application/x-www-form-urlencoded; charset=UTF-8")];
    assert_eq!(render(Method::Post, &form, "x", password).unwrap().body, encoded.as_bytes());
    assert_eq!(
        render(Method::Get, &[], "x", password).unwrap().target,
        format!("/u/x?v=1&{encoded}")
    );
}

#[test]
fn auth_request_is_not_built_with_header_injection_dot_segments_or_bad_utf8() {
    let header = [("x-user", "${username}")];
    assert_eq!(render(Method::Post, &header, "a\r\nb: c", b"").err(), Some(Unsendable::Header));
    assert_eq!(render(Method::Get, &[], "../up", b"").err(), Some(Unsendable::DotSegment));
    assert_eq!(render(Method::Post, &[], "a", b"\xff").err(), Some(Unsendable::NotUtf8));
    assert!(render(Method::Post, &[("content-type", FORM)], "a", b"\xff").is_ok());
}

#[test]
fn only_an_allow_result_or_status_204_grants_access() {
    for (status, body, expected) in [
        (204, "", Ok(HttpDecision::Allow(()))),
        (200, "\u{feff}{\"result\":\"allow\"}", Ok(HttpDecision::Allow(()))),
        (200, r#"{"result":"deny","is_superuser":true}"#, Ok(HttpDecision::Deny)),
        (200, "{}", Ok(HttpDecision::Ignore { status: 200 })),
        (403, r#"{"result":"allow"}"#, Ok(HttpDecision::Ignore { status: 403 })),
        (200, r#"{"result":true}"#, Err(BadResponse::Result)),
        (200, "", Err(BadResponse::NotJson)),
        (302, "", Err(BadResponse::Redirect(302))),
        (429, "", Err(BadResponse::Status(429))),
        (500, r#"{"result":"allow"}"#, Err(BadResponse::Status(500))),
    ] {
        assert_eq!(response(status, body).authorization(), expected, "{status} {body}");
    }
    let form = Response { content_type: FORM.into(), ..response(200, "result=allow\n") };
    assert_eq!(form.authorization(), Ok(HttpDecision::Allow(())));
}

#[test]
fn login_response_accepts_string_or_number_for_superuser_and_rejects_expiry_in_ms() {
    assert!(!accepted(json!({ "is_superuser": "false" })).unwrap().is_superuser);
    assert!(accepted(json!({ "is_superuser": 1 })).unwrap().is_superuser);
    assert_eq!(accepted(json!({ "expire_at": 1_800_000_000_000_u64 })), Err(BadResponse::Expiry));
}

#[test]
fn client_acl_leaves_unlisted_topics_undecided_but_denies_them_in_the_list_format() {
    let client = ClientInfo {
        client_id: "c".into(),
        username: None,
        peer_ip: [127, 0, 0, 1].into(),
        cert_common_name: None,
        client_attrs: Default::default(),
        listener: "".into(),
        zone: "".into(),
        is_superuser: false,
    };
    let check = |acl: &Value, qos, topic| {
        let grant = accepted(json!({ "acl": acl })).unwrap().grant;
        grant
            .check(&client.subject(), Action::Subscribe { qos }, topic)
            .map(|decision| decision.is_allowed())
    };
    let rules = json!([{ "permission": "allow", "action": "all", "topic": "eq a/#", "qos": [1] }]);
    assert_eq!(check(&rules, 1, "a/#"), Some(true));
    assert_eq!((check(&rules, 0, "a/#"), check(&rules, 1, "a/b")), (None, None));
    let lists = json!({ "sub": ["a/${clientid}", "eq b/${clientid}"] });
    assert_eq!((check(&lists, 0, "a/c"), check(&lists, 0, "b/c")), (Some(true), Some(false)));
    assert_eq!(check(&json!({ "all": ["#"] }), 0, "$LINK/x"), Some(false));
    assert!(accepted(json!({ "acl": [{ "permission": "deny", "topic": "a" }] })).is_err());
}

#[test]
fn response_cache_distinguishes_passwords_and_enforces_its_ttl_and_size_limits() {
    let (ttl, start) = (Duration::from_secs(60), Duration::ZERO);
    let mut cache =
        ResponseCache::new(CacheLimits { ttl, entries_max: 2, bytes_max: 1_000 }, [0; 32]);
    let request = |password| render(Method::Post, &[], "a", &[password]).unwrap();
    let evicted = [1, 2, 3].map(|n| cache.insert(start, &request(n), response(204, "")));
    assert_eq!(evicted, [0, 0, 1]);
    assert_eq!([1, 2, 4].map(|n| cache.get(ttl / 2, &request(n)).is_some()), [false, true, false]);
    assert!(cache.get(ttl, &request(2)).is_none());
    assert_eq!(cache.insert(ttl, &request(1), response(200, &"x".repeat(1_000))), 1);
}
