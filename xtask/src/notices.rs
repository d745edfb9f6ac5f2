//! `cargo xtask notices`: the licences of everything that the packaged program contains.
//!
//! The file is committed, because cargo-about takes minutes to build. Its first part lists what it
//! covers, and `--check` compares that list with the lock files, which needs only cargo.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::tools::{self, output};
use crate::{child, root};

pub(crate) const FILE: &str = "deploy/package/THIRD-PARTY-NOTICES";
const TARGETS: [&str; 2] = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"];
const RULE: &str =
    "================================================================================";

const INTRODUCTION: &str = "\
Third-party notices of SpanMQ

SpanMQ is licensed under Apache-2.0. Its program contains the software below, whose licences
follow. `cargo xtask notices` generates this file.

The packages link the GNU C Library statically, as Debian 12 builds it. You can get its source with
`apt-get source glibc`. To link SpanMQ with another version of it, build SpanMQ from its source with
`cargo xtask binary`. `cargo vendor` fetches the source of each crate.
";

pub(crate) fn run(check: bool) -> anyhow::Result<()> {
    let (crates, packages) = (crates()?, web_packages()?);
    let list =
        |names: &BTreeSet<String>| String::from_iter(names.iter().map(|n| format!("  {n}\n")));
    let contents = format!(
        "{INTRODUCTION}\nCrates:\n{}\nPackages in the web UI:\n{}",
        list(&crates),
        list(&packages)
    );
    let file = root().join(FILE);
    if check {
        let stored = fs::read_to_string(file).unwrap_or_default();
        ensure!(
            stored.split(RULE).next().map(str::trim_end) == Some(contents.trim_end()),
            "{FILE} does not list the current dependencies: run `cargo xtask notices`"
        );
        return Ok(());
    }
    let mut text = contents;
    for (title, licence) in [crate_licences(&crates)?, other_licences(&packages)?].concat() {
        write!(
            text,
            "\n{RULE}\n{title}\n\n{}\n",
            licence.replace("\r\n", "\n").trim_matches('\n')
        )?;
    }
    Ok(fs::write(file, text)?)
}

/// The name and version of each third-party crate that the node depends on, excluding build
/// dependencies.
fn crates() -> anyhow::Result<BTreeSet<String>> {
    let mut tree = child("cargo");
    tree.args(["tree", "--locked", "--package=spanmq", "--edges=normal", "--prefix=none"]);
    tree.args(TARGETS.map(|target| format!("--target={target}")));
    Ok(output(&mut tree)?.lines().filter_map(foreign_crate).collect())
}

/// Parses name and version from a line of `cargo tree`. Skips workspace crates, which are followed
/// by their path.
fn foreign_crate(line: &str) -> Option<String> {
    let (name, rest) = line.split_once(" v").filter(|_| !line.contains(" (/"))?;
    Some(format!("{name} {}", rest.split(' ').next()?))
}

/// Name and version of each package that the web UI is bundled with.
fn web_packages() -> anyhow::Result<BTreeSet<String>> {
    let lock: Value = serde_json::from_str(&read(&root().join("dashboard/package-lock.json"))?)?;
    let packages = lock["packages"].as_object().context("the lock file lists no packages")?;
    let bundled = packages.iter().filter(|(_, package)| package["dev"] != true);
    let name = |(path, package): (&String, &Value)| {
        Some(format!("{} {}", path.strip_prefix("node_modules/")?, package["version"].as_str()?))
    };
    Ok(bundled.filter_map(name).collect())
}

/// Each licence text that cargo-about finds, with a title that names the crates that use it.
fn crate_licences(crates: &BTreeSet<String>) -> anyhow::Result<Vec<(String, String)>> {
    let mut about = tools::find("cargo-about");
    about.args(["generate", "--offline", "--locked", "--fail", "--format=json"]);
    about.args(["--config=deploy/package/about.toml", "--manifest-path=node/Cargo.toml"]);
    about.args(TARGETS.map(|target| format!("--target={target}"))).current_dir(root());
    let found = output(&mut about).context("`bash deploy/package/tools notices` installs it")?;
    let found: Value = serde_json::from_str(&found)?;
    let string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (mut licences, mut missing) = (Vec::new(), crates.clone());
    for licence in found["licenses"].as_array().into_iter().flatten() {
        let users = licence["used_by"].as_array().into_iter().flatten().map(|user| &user["crate"]);
        let users = users.map(|it| format!("{} {}", string(&it["name"]), string(&it["version"])));
        let users: BTreeSet<_> = users.filter(|name| crates.contains(name)).collect();
        missing.retain(|name| !users.contains(name));
        if !users.is_empty() {
            let title = format!("{}: {}", string(&licence["id"]), Vec::from_iter(users).join(", "));
            licences.push((title, string(&licence["text"])));
        }
    }
    ensure!(missing.is_empty(), "cargo-about found no licence for {missing:?}");
    Ok(licences)
}

/// The titles and licence texts of the web UI's packages, and of the libraries that the compiler
/// links in.
fn other_licences(packages: &BTreeSet<String>) -> anyhow::Result<Vec<(String, String)>> {
    let mut files: Vec<(String, PathBuf)> = Vec::new();
    for package in packages {
        let name = package.split(' ').next().unwrap_or_default();
        let file = root().join("dashboard/node_modules").join(name).join("LICENSE");
        ensure!(file.exists(), "{} is missing; run `npm ci` in dashboard", file.display());
        files.push((package.clone(), file));
    }
    let system = [
        (
            "Apache-2.0: the Rust standard library, by the Rust Project Developers",
            "common-licenses/Apache-2.0",
        ),
        ("The GNU C Library: copyright", "doc/libc6/copyright"),
        ("LGPL-2.1-or-later: the GNU C Library", "common-licenses/LGPL-2.1"),
    ];
    files
        .extend(system.map(|(title, file)| (title.to_owned(), Path::new("/usr/share").join(file))));
    files.into_iter().map(|(title, file)| Ok((title, read(&file)?))).collect()
}

fn read(file: &Path) -> anyhow::Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn licence_notices_leave_out_the_workspace_crates() {
        let lines = ["spanmq v0.3.0 (/w/node)", "syn v2.0.1 (*)", "fail v0.5.1 (proc-macro)", ""];
        let found: Vec<_> = lines.into_iter().filter_map(foreign_crate).collect();
        assert_eq!(found, ["syn 2.0.1", "fail 0.5.1"]);
    }

    #[test]
    fn licence_notices_cover_web_ui_dependencies_but_not_its_build_tools() -> anyhow::Result<()> {
        let packages = web_packages()?;
        let has = |name: &str| packages.iter().any(|package| package.starts_with(name));
        assert!(has("preact ") && has("@preact/signals-core ") && !has("vite "), "{packages:?}");
        Ok(())
    }
}
