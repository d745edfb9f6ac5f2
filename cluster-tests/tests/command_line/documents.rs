//! Runs the shell blocks of the introductory documents. Each page runs in order in one shell,
//! unchanged except that its ports are replaced with free ones.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::harness::{binary, eventually, free_port};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Timeout for all commands of one page on a busy machine.
const PAGE_LIMIT: Duration = Duration::from_secs(120);
/// A stub for `cargo` that handles the commands in the pages, because real builds take minutes.
const CARGO: &str = r#"#!/usr/bin/env bash
case "$*" in
  "xtask demo") exec spanmq demo --seconds 2 ;;
  "build --release") ;;
  # This is one of them.
  "xtask test") ;;
  *) echo "the test of the documents does not know: cargo $*"; exit 1 ;;
esac
"#;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> anyhow::Result<String> {
    fs::read_to_string(repository().join(path)).with_context(|| path.to_owned())
}

/// Returns the page's `sh` code blocks, each with the number of its first line.
fn blocks(page: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (number, line) in (1..).zip(page.lines()) {
        match &mut open {
            None if line == "```sh" => open = Some((number + 1, String::new())),
            Some(_) if line == "```" => found.extend(open.take()),
            Some((_, text)) => *text += &format!("{line}\n"),
            None => {}
        }
    }
    found
}

/// Replaces each port in `script` with a free port.
fn with_free_ports(script: &str) -> anyhow::Result<String> {
    const BEFORE: [&str; 2] = ["127.0.0.1:", "--port "];
    let mut ports: BTreeMap<&str, u16> = BTreeMap::new();
    let mut out = String::new();
    let mut rest = script;
    while let Some(at) = BEFORE.iter().filter_map(|b| Some(rest.find(b)? + b.len())).min() {
        let (head, tail) = rest.split_at(at);
        let digits = tail.find(|c: char| !c.is_ascii_digit()).unwrap_or(tail.len());
        let (port, tail) = tail.split_at(digits);
        out += head;
        if !port.is_empty() {
            if !ports.contains_key(port) {
                ports.insert(port, free_port()?.port());
            }
            out += &ports[port].to_string();
        }
        rest = tail;
    }
    Ok(out + rest)
}

/// A shell script that starts the cluster which the link, HTTP and Kafka guides assume to be
/// running.
const CLUSTER: &str = "
echo 'me:my-first-secret' > keys
export SPANMQ_API_KEY__BOOTSTRAP_FILE=keys SPANMQ_API_KEY=me SPANMQ_API_SECRET=my-first-secret
export SPANMQ_API=http://127.0.0.1:18083
spanmq start --dev --cluster-name us-east --listen-mqtt 127.0.0.1:1883 \\
  --listen-api 127.0.0.1:18083 --listen-cluster 127.0.0.1:5370 > us-east.log 2>&1 &
spanmq cluster status --wait healthy --timeout 30s
";

/// Runs the script `before` and then all shell blocks of `page`. Returns their output.
fn run(page: &str, before: &str) -> anyhow::Result<String> {
    let dir = tempfile::tempdir()?;
    let bin = dir.path().join("bin");
    fs::create_dir(&bin)?;
    symlink(binary()?.canonicalize()?, bin.join("spanmq"))?;
    fs::write(bin.join("cargo"), CARGO)?;
    fs::set_permissions(bin.join("cargo"), fs::Permissions::from_mode(0o755))?;
    let mut script = format!("set -euo pipefail\n{before}");
    for (line, block) in blocks(&read(page)?) {
        script += &format!("echo '== {page}:{line}'\n{block}");
    }
    let output = dir.path().join("output");
    let log = File::create(&output)?;
    let path = format!("{}:{}", bin.display(), std::env::var("PATH")?);
    let mut shell = Command::new("bash");
    shell.arg("-c").arg(with_free_ports(&script)?).current_dir(dir.path()).env_clear();
    shell.env("PATH", path).env("HOME", dir.path()).process_group(0);
    let mut shell = shell.stdout(log.try_clone()?).stderr(log).spawn()?;
    let group = Pid::from_raw(i32::try_from(shell.id())?);
    let ended = eventually(PAGE_LIMIT, || shell.try_wait()?.context("the page still runs"));
    // Kill the nodes that the page left running.
    let _ = killpg(group, Signal::SIGKILL);
    let _ = shell.wait();
    let printed = fs::read_to_string(&output)?;
    let logs = fs::read_dir(dir.path())?.filter_map(|entry| Some(entry.ok()?.path()));
    let logs = logs.filter(|path| path.extension().is_some_and(|e| e == "log"));
    let logs: String = logs.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let ended = ended.with_context(|| format!("{printed}\n{logs}"))?;
    anyhow::ensure!(ended.success(), "{page}: {ended}\n{printed}\n{logs}");
    Ok(printed)
}

#[test]
fn the_commands_of_the_readme_work() -> anyhow::Result<()> {
    let printed = run("README.md", "")?;
    assert!(printed.contains("nothing that was acknowledged got lost"), "{printed}");
    Ok(())
}

#[test]
fn the_commands_of_the_quick_start_work() -> anyhow::Result<()> {
    let printed = run("docs/quick-start.md", "")?;
    assert_eq!(printed.matches("greeting hello").count(), 2, "{printed}");
    assert!(printed.contains("fleet/7/position 52.5 13.4"), "{printed}");
    for step in ["received from truck-7", "received over link us-east", "acknowledged by dispatch"]
    {
        assert!(printed.contains(step), "no {step:?} in {printed}");
    }
    assert!(!printed.contains("inbound"), "an invited link needs no inbound rule: {printed}");
    Ok(())
}

#[test]
fn the_commands_of_the_link_guide_work() -> anyhow::Result<()> {
    let printed = run("docs/linking.md", CLUSTER)?;
    assert!(printed.contains("Link eu-west: disabled"), "{printed}");
    Ok(())
}

#[test]
fn the_commands_of_the_region_guide_work() -> anyhow::Result<()> {
    let clusters = "
export SPANMQ_DASHBOARD__DEFAULT_PASSWORD=my-first-password
export SPANMQ_USER=admin SPANMQ_PASSWORD=my-first-password SPANMQ_API=http://127.0.0.1:18083
start() {
  spanmq start --dev --cluster-name $1 --data-dir $1 --listen-mqtt $2 --listen-mqtts $3 \\
    --listen-api $4 --listen-cluster $5 > $1.log 2>&1 &
  spanmq cluster status --api http://$4 --wait healthy --timeout 30s
}
start us-east 127.0.0.1:1883 127.0.0.1:8883 127.0.0.1:18083 127.0.0.1:5371
start eu-west 127.0.0.1:1893 127.0.0.1:8893 127.0.0.1:18093 127.0.0.1:5381
";
    let printed = run("docs/regions.md", clusters)?;
    assert!(printed.contains("region    active"), "{printed}");
    Ok(())
}

#[test]
fn the_commands_of_the_cellular_guide_work() -> anyhow::Result<()> {
    let printed = run("docs/cellular.md", "")?;
    let order =
        ["plants/17/alarm/fire smoke", "plants/17/state/door closed", "plants/17/data/temp 21.5"];
    let positions = order.map(|line| printed.find(line));
    assert!(positions[0].is_some() && positions.is_sorted(), "{printed}");
    assert!(
        !printed.contains("state/door open") && printed.contains("Volume: 0 % used"),
        "{printed}"
    );
    Ok(())
}

#[test]
fn the_commands_of_the_http_guide_work() -> anyhow::Result<()> {
    let printed = run("docs/http.md", CLUSTER)?;
    assert!(printed.contains(r#""topic":"plant/7/temp","payload":"21.5""#), "{printed}");
    Ok(())
}

#[test]
fn the_commands_of_the_kafka_guide_work() -> anyhow::Result<()> {
    let Some(kafka) = cluster_tests::harness::kafka::Kafka::start(&[])? else { return Ok(()) };
    // Use `localhost`, so that `with_free_ports` does not replace Kafka's ports.
    let servers = kafka.servers.replace("127.0.0.1", "localhost");
    let printed = run("docs/kafka.md", &format!("{CLUSTER}KAFKA={servers}\n"))?;
    assert!(printed.contains("sensor-7 21.5 spanmq-id="), "{printed}");
    Ok(())
}

/// Returns the page's shell commands without their comments.
fn commands(page: &str) -> anyhow::Result<Vec<String>> {
    let bare = |line: &str| line.split("  # ").next().unwrap_or_default().trim_end().to_owned();
    let lines = blocks(&read(page)?).into_iter().flat_map(|(_, block)| {
        block.lines().map(bare).filter(|line| !line.is_empty()).collect::<Vec<_>>()
    });
    Ok(lines.collect())
}

#[test]
fn translated_documents_contain_the_same_shell_commands_as_the_english_ones() -> anyhow::Result<()>
{
    for (page, translation) in
        [("README.md", "README.zh-CN.md"), ("docs/linking.md", "docs/linking.zh-CN.md")]
    {
        let (ours, theirs) = (commands(page)?, commands(translation)?);
        assert!(!ours.is_empty());
        assert_eq!(ours, theirs, "{page} and {translation}");
    }
    Ok(())
}

/// Returns the Markdown files in `folder`, without those of its subfolders.
fn pages_in(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = entries(folder)?;
    paths.retain(|path| is_markdown(path));
    Ok(paths)
}

/// Returns the Markdown files in `folder` and all its subfolders.
fn pages_below(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut pages = pages_in(folder)?;
    for subfolder in entries(folder)?.iter().filter(|path| path.is_dir()) {
        pages.extend(pages_below(subfolder)?);
    }
    Ok(pages)
}

fn entries(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines of a page that are outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let headings = prose(page).filter(|line| line.starts_with('#'));
    let mut anchors = Vec::new();
    for heading in headings.filter_map(|line| line.trim_start_matches('#').strip_prefix(' ')) {
        // Keep the text of a link, and drop its target.
        let mut parts = heading.trim().split("](");
        let mut text = parts.next().unwrap_or_default().to_owned();
        text.extend(parts.filter_map(|part| Some(part.split_once(')')?.1)));
        text.retain(|c| c.is_alphanumeric() || "_- ".contains(c));
        let slug = text.to_lowercase().replace(' ', "-");
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
        anchors.push(anchor);
    }
    anchors
}

/// Whether the file and the heading that a relative `link` on `page` names exist.
fn resolves(page: &Path, link: &str) -> anyhow::Result<bool> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let folder = page.parent().context("a page lies in a folder")?;
    let target = if path.is_empty() { page.to_owned() } else { folder.join(path) };
    if anchor.is_empty() || !is_markdown(&target) || !target.exists() {
        return Ok(target.exists());
    }
    Ok(anchors(&fs::read_to_string(target)?).iter().any(|known| known == anchor))
}

#[test]
fn link_checker_derives_heading_anchors_as_github_does() {
    let page = "# `$SYS` topics\n```sh\n# a comment\n```\n## 1. See [it](a.md)\n## 设置\n## 设置\n";
    assert_eq!(anchors(page), ["sys-topics", "1-see-it", "设置", "设置-1"]);
}

#[test]
fn relative_links_in_the_documents_resolve() -> anyhow::Result<()> {
    let mut broken = Vec::new();
    let mut pages = pages_below(&repository().join("docs"))?;
    for folder in ["", "common", "linking", "mqtt", "node", "raft"] {
        pages.extend(pages_in(&repository().join(folder))?);
    }
    for page in pages {
        let text = fs::read_to_string(&page)?;
        for part in prose(&text).flat_map(|line| line.split("](").skip(1)) {
            let link = part.split([')', ' ']).next().unwrap_or_default();
            if !link.contains("://") && !resolves(&page, link)? {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    Ok(())
}
