//! The requests that an HTTP link sends, and how it handles the responses.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_tests::client::Property;
use cluster_tests::harness::Fault;

use super::*;

fn hook(path: &str, more: Value) -> Result<(Cluster, Receiver)> {
    let receiver = Receiver::start()?;
    let site = sending("http", &format!("http://{}{path}", receiver.address), more)?;
    running(&site, HUB)?;
    Ok((site, receiver))
}

fn payloads(receiver: &Receiver) -> Vec<String> {
    let bodies = receiver.requests().into_iter().filter(|it| it.is_accepted).map(|it| it.json());
    let events = bodies.flat_map(|body| body.as_array().cloned().unwrap_or(vec![body]));
    events.map(|event| event["payload"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn events_of_quick_reconnects_alternate() -> Result<()> {
    const ROUNDS: usize = 200;
    let setup = Setup::default().file("acl.conf", r##"{allow, all, subscribe, ["$SYS/#"]}."##);
    let (site, receiver) = (setup.config("node.workers = 4").start("site", 1)?, Receiver::start()?);
    let server = format!("http://{}/in", receiver.address);
    let link = json!({ "name": HUB, "protocol": "http", "server": server, "send": ["$events/#"],
                       "http": { "batch_size": 100 } });
    create_link(&site, &link)?;
    running(&site, HUB)?;
    let mut monitor = listener(port(&site), "$SYS/brokers/+/clients/device/+")?;
    for round in 0..ROUNDS {
        let connect = Connect::new("device");
        Client::connect(
            port(&site),
            &if round < ROUNDS / 2 { connect } else { connect.persistent() },
        )?;
    }
    let posted = eventually(SETTLE, || {
        let bodies = receiver.requests().into_iter().map(|it| it.json());
        let events = Vec::from_iter(bodies.flat_map(|it| it.as_array().cloned()).flatten());
        let events = Vec::from_iter(events.into_iter().filter(|it| it["clientid"] == "device"));
        ensure!(events.len() == 2 * ROUNDS, "{} events", events.len());
        Ok(events)
    })?;
    for (event, name) in posted.iter().zip(["connected", "disconnected"].into_iter().cycle()) {
        assert_eq!(event["event"], format!("client.{name}"));
        assert_eq!(next(&mut monitor)?.topic.rsplit('/').next(), Some(name));
    }
    Ok(())
}

#[test]
fn client_events_and_messages_are_posted_in_order_with_emqx_fields() -> Result<()> {
    let (site, receiver) = hook("/in", json!({ "send": ["up/#", "$events/#"] }))?;
    let (mut device, _) = Client::connect(port(&site), &Connect::new("d1").persistent())?;
    device.publish("$events/client_connected", b"{}", 1).ok();
    let id = device.send_publish(
        "up/a",
        "21 °C".as_bytes(),
        1,
        true,
        &[Property::User("unit".into(), "C".into())],
    )?;
    device.finish_publish(id, 1)?;
    device.disconnect()?;
    let requests = receiver.accepted(3)?;
    let [connected, message, disconnected] = [0, 1, 2].map(|at| requests[at].json());
    for (event, name, fields) in [
        (
            &connected,
            "client.connected",
            "peername proto_ver keepalive clean_start expiry_interval connected_at",
        ),
        (
            &message,
            "message.publish",
            "topic payload qos flags peerhost pub_props publish_received_at",
        ),
        (&disconnected, "client.disconnected", "reason disconnected_at"),
    ] {
        ensure!(event["event"] == name && event["clientid"] == "d1", "{event}");
        let mut all = fields.split(' ').chain(["id", "timestamp", "node", "username"]);
        ensure!(all.all(|field| !event[field].is_null()), "{event}");
    }
    ensure!(message["payload"] == "21 °C" && message["flags"]["retain"] == true, "{message}");
    ensure!(
        message["pub_props"]["User-Property"]["unit"] == "C" && disconnected["reason"] == "normal"
    );
    ensure!(requests[1].line == "POST /in" && message["id"] == *requests[1].headers["webhook-id"]);
    settles(&site, 3, 0).map(drop)
}

#[test]
fn http_request_uses_the_configured_templates_signature_and_secret_files() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let token = dir.path().join("token");
    std::fs::write(&token, "Bearer old\n")?;
    let headers = json!({ "Authorization": format!("file://{}", token.display()), "x-topic": "${topic}", "x-api-key": "planted" });
    let http = json!({ "method": "put", "body": "${payload}", "headers": headers, "hmac_secret": "whsec_a2V5" });
    let (site, receiver) = hook("/d/${clientid}?q=${qos}", json!({ "http": http }))?;
    receiver.answer(|it| {
        response(if it.headers["authorization"] == "Bearer new" { "200 OK" } else { "401 No" })
    });
    Client::simple(port(&site), "a/b@evil.example")?.publish("up/ä", &[0xFF, 0], 1)?;
    fails_with(&site, "http_denied")?;
    std::fs::write(&token, "Bearer new\n")?;
    let request = &receiver.accepted(1)?[0];
    ensure!(
        request.line == "PUT /d/a%2Fb%40evil.example?q=1" && request.body == [0xFF, 0],
        "{request:?}"
    );
    let header = |name: &str| &request.headers[name];
    ensure!(
        header("x-topic") == "up/%C3%A4" && header("content-type") == "application/octet-stream"
    );
    let signed = [
        format!("{}.{}.", header("webhook-id"), header("webhook-timestamp")).as_bytes(),
        &request.body,
    ]
    .concat();
    let signature =
        ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, b"key"), &signed);
    ensure!(*header("webhook-signature") == format!("v1,{}", BASE64_STANDARD.encode(signature)));
    let (shown, _) = on_node(&site.nodes[0], &["link", "show", HUB, "-o", "json"], 0)?;
    let audit = site.nodes[0].rest().get("/audit")?.expect(200)?.to_string();
    ensure!(audit.contains("x-api-key"), "{audit}");
    let all = shown + &audit + &site.nodes[0].log();
    ensure!(!all.contains("a2V5") && !all.contains("planted"), "{all}");
    Ok(())
}

#[test]
fn each_http_failure_reports_its_reason_and_loses_no_message() -> Result<()> {
    let (site, receiver) = hook("/", json!({ "http": { "timeout": "500ms" } }))?;
    let elsewhere = Receiver::start()?;
    let failures = [
        (response("500 Oops"), "http_unavailable"),
        (Some(String::new()), "request_timeout"),
        (Some("SSH-2.0-OpenSSH\r\n\r\n".to_owned()), "not_http"),
        (
            response(&format!("307 Moved\r\nlocation: http://{}/", elsewhere.address)),
            "http_redirected",
        ),
        (response("403 No"), "http_denied"),
        (response("404 No"), "http_wrong_target"),
    ];
    publish_numbers(&site, [0])?;
    receiver.accepted(1)?;
    for (number, (answer, code)) in (1..).zip(failures) {
        receiver.answer(move |_| answer.clone());
        publish_numbers(&site, [number])?;
        fails_with(&site, code)?;
    }
    eventually(SETTLE, || {
        site.nodes[0].rest().get("/alarms?activated=true")?.expect_text(200, "cluster_link:hub")
    })?;
    receiver.answer(|_| response("200 OK"));
    settles(&site, 7, 0)?;
    ensure!(
        payloads(&receiver) == ["0", "1", "2", "3", "4", "5", "6"]
            && elsewhere.requests().is_empty()
    );
    running(&site, HUB)
}

#[test]
fn retry_waits_for_retry_after_and_keeps_the_message_id() -> Result<()> {
    let (site, receiver) = hook("/", json!({}))?;
    let mut answers = [response("429 Later\r\nretry-after: 2")].into_iter();
    receiver.answer(move |_| answers.next().unwrap_or(response("200 OK")));
    publish_numbers(&site, 0..2)?;
    settles(&site, 2, 0)?;
    let requests = receiver.requests();
    ensure!(
        requests[1].at - requests[0].at >= Duration::from_secs(2)
            && requests[0].body == requests[1].body
    );
    Ok(())
}

#[test]
fn rate_limit_does_not_shrink_batches() -> Result<()> {
    let (site, receiver) = hook("/", json!({ "http": { "batch_size": 50 } }))?;
    let mut statuses = ["429 Later", "503 Busy", "200 OK"].into_iter().cycle();
    receiver.answer(move |_| response(statuses.next()?));
    on_node(&site.nodes[0], &["link", "pause", HUB], 0)?;
    publish_numbers(&site, 0..200)?;
    on_node(&site.nodes[0], &["link", "resume", HUB], 0)?;
    settles(&site, 200, 0)?;
    let sizes =
        Vec::from_iter(receiver.requests().iter().map(|it| it.json().as_array().map(Vec::len)));
    ensure!(sizes == [Some(50); 12], "{sizes:?}");
    Ok(())
}

#[test]
fn closed_connections_and_truncated_response_bodies_cause_no_failure() -> Result<()> {
    let (site, receiver) = hook("/", json!({ "http": { "timeout": "500ms" } }))?;
    let answers = [
        response("200 OK"),
        None,
        Some("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\nHTTP/1.1 400 Stray\r\n\r\n".to_owned()),
        Some("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nshort".to_owned()),
        Some(format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(2 << 20))),
    ];
    let mut answers = answers.into_iter();
    receiver.answer(move |_| answers.next().unwrap_or(response("204 No Content")));
    publish_numbers(&site, 0..6)?;
    ensure!(settles(&site, 6, 0)?["forwarding"]["retried"] == 0 && payloads(&receiver).len() == 6);
    Ok(())
}

#[test]
fn refused_message_in_a_batch_is_dead_lettered_and_the_rest_arrive_in_order() -> Result<()> {
    let (site, receiver) = hook("/", json!({ "http": { "batch_size": 200 } }))?;
    let mut reader = listener(port(&site), "up/dead")?;
    receiver.answer(|request| match request.json().as_array().map(Vec::as_slice) {
        Some(all) if all.len() > 100 => response("413 Too Large"),
        Some(all) if all.iter().all(|it| it["payload"] != "123") => response("200 OK"),
        _ => Some("HTTP/1.1 422 No\r\ncontent-length: 9\r\n\r\nbad value".to_owned()),
    });
    on_node(&site.nodes[0], &["link", "pause", HUB], 0)?;
    publish_numbers(&site, 0..300)?;
    ensure!(receiver.requests().is_empty());
    on_node(&site.nodes[0], &["link", "resume", HUB], 0)?;
    ensure!(settles(&site, 299, 1)?["forwarding"]["failed_reasons"]["message_refused"] == 1);
    ensure!(
        payloads(&receiver)
            == Vec::from_iter((0..300).filter(|it| *it != 123).map(|it| it.to_string()))
    );
    ensure!(receiver.requests().len() < 60, "{} requests", receiver.requests().len());
    let letter = dead_letter(&mut reader)?;
    ensure!(letter["message"]["payload"] == "123" && letter["response"] == "bad value", "{letter}");
    ensure!(
        warns(&site, "message_refused")?["status"] == "running"
            && site.nodes[0].log().contains("status 422")
    );
    Ok(())
}

#[test]
fn messages_buffered_in_an_http_outage_follow_the_priority_and_expiry_of_their_class() -> Result<()>
{
    let classes = json!([
        { "name": "alarms", "topics": ["up/alarm"], "priority": 9 },
        { "name": "state", "topics": ["up/state"], "priority": 7, "latest": true },
        { "name": "fresh", "topics": ["up/fresh"], "max_age": "100ms" },
    ]);
    let (mut site, receiver) = hook("/", json!({ "classes": classes }))?;
    receiver.answer(|_| response("503 Down"));
    for (topic, payload) in
        [("bulk", "b"), ("fresh", "f"), ("state", "s1"), ("state", "s2"), ("alarm", "a")]
    {
        publish(port(&site), &format!("up/{topic}"), payload)?;
    }
    fails_with(&site, "http_unavailable")?;
    site.nodes[0].kill();
    receiver.answer(|_| response("200 OK"));
    std::thread::sleep(Duration::from_millis(200));
    site.nodes[0].start()?;
    let metrics = settles(&site, 3, 0)?;
    ensure!(payloads(&receiver) == ["a", "s2", "b"], "{:?}", payloads(&receiver));
    ensure!(metrics["classes"][0]["line_bytes"].as_u64() > Some(100), "{metrics:#}");
    Ok(())
}

#[test]
fn slow_upload_does_not_time_out_while_it_makes_progress() -> Result<()> {
    let receiver = Receiver::start()?;
    let line = FaultProxy::line(receiver.address)?;
    line.set(Fault::bandwidth(100_000));
    let site = sending(
        "http",
        &format!("http://{}", line.address()),
        json!({ "http": { "timeout": "4s" } }),
    )?;
    publish(port(&site), "up/large", &"x".repeat(700_000))?;
    ensure!(settles(&site, 1, 0)?["forwarding"]["retried"] == 0);
    Ok(())
}

#[test]
fn link_changed_from_mqtt_to_http_keeps_its_buffered_messages() -> Result<()> {
    let (receiver, site) = (Receiver::start()?, single("site")?);
    create_link(&site, &body(cluster_tests::harness::free_port()?.port(), json!({})))?;
    publish_numbers(&site, 0..3)?;
    let server = format!("http://{}", receiver.address);
    change_link(
        &site,
        HUB,
        &json!({ "protocol": "http", "server": server, "topics": [], "mqtt": null }),
    )?;
    receiver.accepted(3)?;
    running(&site, HUB)
}

#[test]
fn batch_of_lines_is_ndjson_and_a_folded_response_header_repeats_nothing() -> Result<()> {
    let http =
        json!({ "batch_size": 50, "batch_format": "lines", "body": "{\n\"n\": ${payload}}" });
    let (site, receiver) = hook("/", json!({ "http": http }))?;
    receiver.answer(|_| response("200 OK\r\npolicy: a;\r\n  b"));
    on_node(&site.nodes[0], &["link", "pause", HUB], 0)?;
    publish_numbers(&site, 0..20)?;
    on_node(&site.nodes[0], &["link", "resume", HUB], 0)?;
    settles(&site, 20, 0)?;
    let requests = receiver.requests();
    ensure!(requests.len() < 20 && requests[0].headers["content-type"] == "application/x-ndjson");
    let sent = String::from_utf8(requests.into_iter().flat_map(|it| it.body).collect())?;
    let expected: Vec<_> = (0..20).map(|number| format!("{{\"n\": {number}}}\n")).collect();
    ensure!(sent == expected.concat(), "{sent}");
    Ok(())
}

#[test]
fn readings_pass_long_runs_of_refused_messages_of_their_publisher() -> Result<()> {
    let (site, receiver) = hook("/in", json!({ "dead_letter_topic": null }))?;
    receiver.answer(|it| {
        response(if it.json()["topic"] == "up/reading" { "200 OK" } else { "400 Bad Request" })
    });
    let mut device = client(port(&site))?;
    for reading in 0..5 {
        (0..100).try_for_each(|_| device.publish("up/debug", b"noise", 1).map(drop))?;
        device.publish("up/reading", reading.to_string().as_bytes(), 1)?;
    }
    receiver.accepted(5)?;
    assert_eq!(payloads(&receiver), ["0", "1", "2", "3", "4"]);
    Ok(())
}

#[test]
#[ignore = "takes three minutes; .ci/full runs it"]
fn idle_connection_is_closed_before_a_load_balancer_forgets_it() -> Result<()> {
    use std::io::{Read as _, Write as _};
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let site = sending("http", &format!("http://{}/in", listener.local_addr()?), json!({}))?;
    publish_numbers(&site, 0..1)?;
    // A health check connects without a request.
    let has_request =
        |mut stream: &std::net::TcpStream| stream.read(&mut [0]).is_ok_and(|count| count > 0);
    let mut stream =
        listener.incoming().flatten().find(|it| has_request(it)).expect("it listens forever");
    stream.write_all(response("200 OK").unwrap_or_default().as_bytes())?;
    let answered = std::time::Instant::now();
    stream.set_read_timeout(Some(Duration::from_secs(220)))?;
    stream.read_to_end(&mut Vec::new())?;
    ensure!(answered.elapsed() > Duration::from_secs(170), "closed after {:?}", answered.elapsed());
    Ok(())
}
