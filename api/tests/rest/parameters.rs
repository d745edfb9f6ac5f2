//! Empty and conflicting query parameters of lists.

use crate::client::connect_mqtt;
use crate::rig::Rig;

#[test]
fn page_zero_and_empty_parameters_select_the_first_page() {
    let rig = Rig::with(1, |_| {});
    let mut client = connect_mqtt(rig.mqtt(0), "a", None);
    client.try_subscribe("t", 1).unwrap();
    let http = rig.admin();
    for path in [
        "/clients?page=0",
        "/clients?page=&sort=&proto_ver=&clean_start=&ip_address=",
        "/clients?gte_connected_at=&lte_connected_at=",
        "/subscriptions?page=0&qos=&share_group=",
        "/routes?page=0",
    ] {
        let page = http.get(path).expect(200).json();
        assert_eq!(page["data"].as_array().unwrap().len(), 1, "{path}");
        assert_eq!(page["meta"]["page"], 1, "{path}");
    }
    // To ignore an invalid filter would list clients that the caller meant to exclude.
    for query in ["proto_ver=five", "ip_address=here", "sort=size", "page=last"] {
        http.get(&format!("/clients?{query}")).refused(400, "BAD_REQUEST");
    }
}

#[test]
fn cursor_takes_precedence_over_a_page_number() {
    let rig = Rig::with(1, |_| {});
    let _clients = ["a", "b", "c"].map(|id| connect_mqtt(rig.mqtt(0), id, None));
    let http = rig.admin();
    let first = http.get("/clients?limit=1").expect(200).json();
    let cursor = first["meta"]["cursor"].as_str().unwrap();
    for page in 0..=3 {
        let path = format!("/clients?limit=1&page={page}&cursor={cursor}");
        assert_eq!(http.get(&path).expect(200).json()["data"][0]["clientid"], "b");
    }
}
