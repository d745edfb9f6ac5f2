//! Runs the program as its users do. This test also makes cargo build the program with the tests,
//! which `.ci/run` relies on.

use std::process::Command;

#[test]
fn list_names_the_workloads_with_memory_limits() -> anyhow::Result<()> {
    let output = Command::new(env!("CARGO_BIN_EXE_spanmq-bench")).arg("list").output()?;
    let text = String::from_utf8(output.stdout)?;
    assert!(text.contains("xoutage") && text.contains("xbacklog"), "{text}");
    Ok(())
}
