//! The files in `deploy/` match the binary: the settings, flags and paths that they use exist and
//! work.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::Context;
use cluster_tests::harness::{Cluster, binary};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(repository().join(path)).with_context(|| path.to_owned())
}

fn describe(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

/// Returns the assignments in an environment file, including commented-out examples.
fn settings_of(text: &str) -> Vec<(&str, &str)> {
    let lines = text.lines().map(|line| line.strip_prefix('#').unwrap_or(line));
    let variable = |name: &str| name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
    lines.filter_map(|line| line.split_once('=')).filter(|(name, _)| variable(name)).collect()
}

#[test]
fn sample_environment_file_names_only_settings_that_exist() -> anyhow::Result<()> {
    let text = read("deploy/systemd/spanmq.env")?;
    let settings = settings_of(&text);
    let ours: Vec<_> =
        settings.iter().filter(|(name, _)| name.starts_with("SPANMQ_")).copied().collect();
    anyhow::ensure!(ours.len() >= 5, "{settings:?}");
    let check = |variables: &[(&str, &str)]| -> anyhow::Result<Output> {
        let mut command = Command::new(binary()?);
        command.args(["config", "check", "deploy/spanmq.conf"]).current_dir(repository());
        Ok(command.envs(variables.iter().copied()).output()?)
    };
    // Redirect the file paths below `/etc/spanmq` to a temporary folder.
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("admin-password"), "a-password-of-tests")?;
    std::fs::write(dir.path().join("api-keys"), "")?;
    let there = format!("{}/", dir.path().display());
    let moved: Vec<(&str, String)> =
        ours.iter().map(|(name, value)| (*name, value.replace("/etc/spanmq/", &there))).collect();
    let moved: Vec<(&str, &str)> = moved.iter().map(|(name, value)| (*name, &**value)).collect();
    let output = check(&moved)?;
    let names_one = moved.iter().any(|(name, _)| describe(&output).contains(name));
    anyhow::ensure!(output.status.success() && !names_one, "{}", describe(&output));
    // Negative control: `config check` does report an unknown variable.
    let output = check(&[("SPANMQ_NODE__NAMEX", "x")])?;
    anyhow::ensure!(describe(&output).contains("SPANMQ_NODE__NAMEX"), "{}", describe(&output));
    Ok(())
}

#[test]
fn flags_in_the_systemd_files_and_dockerfile_exist() -> anyhow::Result<()> {
    let help = Command::new(binary()?).args(["start", "--help"]).output()?;
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    let unit = read("deploy/systemd/spanmq.service")?;
    let (env, image) = (read("deploy/systemd/spanmq.env")?, read("deploy/docker/Dockerfile")?);
    let start = unit.lines().find(|line| line.starts_with("ExecStart=")).context("ExecStart")?;
    let entry = image.lines().find(|line| line.starts_with("ENTRYPOINT")).context("ENTRYPOINT")?;
    let flags = settings_of(&env).into_iter().filter(|(name, _)| *name == "START_FLAGS");
    let texts = flags.map(|(_, value)| value).chain([start, entry]);
    let words = texts.flat_map(|text| text.split([' ', '"', ',', '=']));
    let flags: Vec<&str> = words.filter(|word| word.starts_with("--")).collect();
    anyhow::ensure!(flags.len() >= 7, "{flags:?}");
    for flag in flags {
        anyhow::ensure!(help.contains(flag), "spanmq start has no {flag}");
    }
    for line in image.lines().filter(|line| line.starts_with("COPY deploy/")) {
        let source = line.split(' ').nth(1).context("COPY")?;
        anyhow::ensure!(repository().join(source).exists(), "{line}");
    }
    Ok(())
}

#[test]
#[allow(clippy::print_stderr, reason = "says what was not checked")]
fn systemd_analyze_accepts_the_unit_file() -> anyhow::Result<()> {
    if Command::new("systemd-analyze").arg("--version").output().is_err() {
        eprintln!("systemd-analyze is not installed: the unit is not checked here");
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let unit = read("deploy/systemd/spanmq.service")?;
    let here = unit.replace("/usr/bin/spanmq", &binary()?.display().to_string());
    let path = dir.path().join("spanmq.service");
    std::fs::write(&path, here)?;
    let verify = |path: &Path| Command::new("systemd-analyze").arg("verify").arg(path).output();
    let output = verify(&path)?;
    anyhow::ensure!(output.status.success() && output.stderr.is_empty(), "{}", describe(&output));
    std::fs::write(&path, unit.replace("Type=notify", "Type=notifyx"))?;
    anyhow::ensure!(!verify(&path)?.stderr.is_empty(), "an invalid unit was not detected");
    Ok(())
}

#[test]
fn docker_health_check_passes_only_for_a_responding_api() -> anyhow::Result<()> {
    let cluster = Cluster::start("healthy", 1)?;
    let port = cluster.nodes[0].addresses().api.port();
    let check = |port: u16| {
        let script = repository().join("deploy/docker/healthcheck");
        Command::new("bash").arg(script).env("HEALTH_PORT", port.to_string()).output()
    };
    let output = check(port)?;
    anyhow::ensure!(output.status.success(), "{}", describe(&output));
    // The check must fail on the MQTT port, which accepts connections but does not speak HTTP.
    anyhow::ensure!(!check(cluster.nodes[0].mqtt_port())?.status.success());
    drop(cluster);
    anyhow::ensure!(!check(port)?.status.success());
    Ok(())
}

#[test]
fn shell_completions_are_valid_and_list_the_commands() -> anyhow::Result<()> {
    for shell in ["bash", "zsh", "fish"] {
        let output = Command::new(binary()?).args(["completions", shell]).output()?;
        let script = String::from_utf8_lossy(&output.stdout).into_owned();
        for word in ["cluster", "link", "repair", "transfer-leader"] {
            anyhow::ensure!(script.contains(word), "{shell}: {word}");
        }
        if shell == "bash" {
            let dir = tempfile::tempdir()?;
            let path = dir.path().join("spanmq.bash");
            std::fs::write(&path, &output.stdout)?;
            let checked = Command::new("bash").arg("-n").arg(&path).output()?;
            anyhow::ensure!(checked.status.success(), "{}", describe(&checked));
        }
    }
    Ok(())
}

#[test]
fn nested_commands_have_man_pages_with_their_examples() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let man = |dir: &Path| anyhow::Ok(Command::new(binary()?).arg("man").arg(dir).output()?);
    assert!(man(dir.path())?.status.success());
    let page = std::fs::read_to_string(dir.path().join("spanmq-cluster-drain.1"))?;
    let (_, examples) = page.split_once(".SH EXAMPLES\n.nf\n").context("no examples")?;
    assert!(examples.contains(r"spanmq cluster drain \-\-cancel"), "{page}");
    let refused = man(&dir.path().join("spanmq.1"))?;
    assert!(!refused.status.success() && describe(&refused).contains("name a writable folder"));
    Ok(())
}
