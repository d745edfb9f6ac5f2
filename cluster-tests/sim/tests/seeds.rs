//! Runs the simulation as its users do.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use std::process::Command;

use serde_json::Value;

/// Runs one seed, and returns its result.
fn play(seed: u64) -> Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_spanmq-sim"));
    let output = command.args(["-o", "json", "--seed", &seed.to_string()]).output().unwrap();
    let outcome: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success() && outcome["problem"].is_null(), "{outcome}");
    assert!(outcome["acknowledged"].as_u64() > Some(100), "{outcome}");
    outcome
}

#[test]
fn same_seed_gives_the_same_run_and_another_seed_does_not() {
    let can_fix_addresses = Command::new("setarch").args(["-R", "true"]).status();
    if !can_fix_addresses.is_ok_and(|status| status.success()) {
        assert!(std::env::var_os("SPANMQ_TEST_TOOLS").is_none(), "`setarch -R true` fails");
        return eprintln!("NOT TESTED: this system does not turn address randomization off");
    }
    let first = play(12);
    assert!(first["epochs"].as_u64() > Some(0), "no home has failed over or moved: {first}");
    assert!(["cluster", "regions"].contains(&first["link"].as_str().unwrap()), "{first}");
    assert_eq!(first, play(12));
    assert_ne!(first["trace"], play(8)["trace"]);
}
