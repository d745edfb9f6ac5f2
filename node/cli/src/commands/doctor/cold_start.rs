//! The row of `spanmq doctor` that says how long logins take after all nodes were stopped at once.

use spanmq_api_model::ColdStart;

use super::checks::{CheckResult, Finding, query};
use crate::api::remote::RemoteArgs;

const CHECK: &str = "cold start";
const PATH: &str = "/authentication/password_based:built_in_database/cold_start";
const LONG_S: u64 = 60;

pub(super) fn finding(remote: &RemoteArgs) -> Finding {
    let estimate = query(remote, |client| client.get(PATH)).and_then(|answer| {
        serde_json::from_value(answer)
            .map_err(|error| format!("cannot read the node's response: {error}"))
    });
    estimate.map_or_else(|why| Finding::new(CHECK, CheckResult::Skipped, why), judge)
}

fn judge(ColdStart { slow_passwords, nodes, threads, duration_ms }: ColdStart) -> Finding {
    if slow_passwords == 0 {
        return Finding::new(CHECK, CheckResult::Ok, "no MQTT user has a slow password hash");
    }
    let seconds = duration_ms.div_ceil(1_000).max(1);
    let seen = format!(
        "after all nodes were stopped at once, logins take about {seconds} s (slow password \
         hashes: {slow_passwords}, nodes: {nodes}, checks at once on each: {threads})"
    );
    let advice = "restart nodes one at a time, add cores, or, if the passwords are long and random, \
                  set password_hash_algorithm.name = sha256 and set them again";
    match seconds {
        ..=LONG_S => Finding::new(CHECK, CheckResult::Ok, seen),
        _ => Finding::new(CHECK, CheckResult::Warn, format!("{seen}; {advice}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cold_start_of_more_than_a_minute_is_a_warning() {
        let of =
            |duration_ms| judge(ColdStart { slow_passwords: 9, nodes: 3, threads: 2, duration_ms });
        assert_eq!(of(60_000).verdict, CheckResult::Ok);
        assert_eq!(of(60_001).verdict, CheckResult::Warn);
        assert!(of(60_001).text.contains("about 61 s"));
    }
}
