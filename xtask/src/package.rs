//! `cargo xtask package`: one tree of files per architecture, packed as deb, rpm and tarball.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::arch::Arch;
use crate::tools::{self, output};
use crate::{binary, notices, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");

const FILES: [(&str, &str); 9] = [
    ("deploy/systemd/spanmq.service", "usr/lib/systemd/system/spanmq.service"),
    ("deploy/systemd/spanmq.env", "usr/share/spanmq/spanmq.env"),
    ("deploy/package/spanmq.conf", "usr/share/spanmq/spanmq.conf"),
    ("deploy/spanmq.conf", "usr/share/spanmq/example.conf"),
    ("docs/operations.md", "usr/share/doc/spanmq/operations.md"),
    ("docs/upgrading.md", "usr/share/doc/spanmq/upgrading.md"),
    ("LICENSE", "usr/share/doc/spanmq/LICENSE"),
    // A second copy of the licence, because slim container images do not install /usr/share/doc.
    ("LICENSE", "usr/share/licenses/spanmq/LICENSE"),
    (notices::FILE, "usr/share/licenses/spanmq/THIRD-PARTY-NOTICES"),
];

const COMPLETIONS: [(&str, &str); 4] = [
    ("bash", "usr/share/bash-completion/completions/spanmq"),
    ("fish", "usr/share/fish/vendor_completions.d/spanmq.fish"),
    // Debian's zsh uses the first path, and other distributions use the second.
    ("zsh", "usr/share/zsh/vendor-completions/_spanmq"),
    ("zsh", "usr/share/zsh/site-functions/_spanmq"),
];

/// The install scripts. Each consists of `lifecycle.sh` followed by this text. In rpm scripts, `$1`
/// is the number of versions that remain installed.
const SCRIPTS: [(&str, &str); 7] = [
    ("deb/postinst", "case $1 in configure | abort-remove) configure ;; esac"),
    ("deb/prerm", "case $1 in remove) before_removal ;; esac"),
    ("deb/postrm", "case $1 in remove) after_removal ;; purge) purge ;; esac"),
    ("rpm/posttrans", "configure"),
    ("rpm/preun", "case $1 in 0) before_removal ;; esac"),
    ("rpm/postun", "case $1 in 0) after_removal ;; esac"),
    ("install.sh", include_str!("../../deploy/package/install.sh")),
];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Architectures to build for.
    #[arg(long, value_delimiter = ',', default_value = "amd64,arm64")]
    arch: Vec<Arch>,
    /// Kinds of package to make.
    #[arg(long, value_delimiter = ',', default_value = "deb,rpm,tar")]
    format: Vec<Format>,
    /// Packs this binary, with light compression, instead of building a static one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    #[command(flatten)]
    build: binary::Options,
    /// The package revision after the version, for packaging the same version again.
    #[arg(long, default_value_t = 1)]
    revision: u32,
    /// Folder for the packages, relative to the workspace. They replace other versions in it.
    #[arg(long, value_name = "DIR", default_value = "target/dist")]
    out: PathBuf,
    /// Afterwards tests all packages, the images and the Helm chart on clean systems. Needs root.
    #[arg(long, conflicts_with_all = ["arch", "format", "binary", "revision"])]
    check: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Format {
    Deb,
    Rpm,
    Tar,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    ensure!(
        args.binary.is_none() || args.arch.len() == 1,
        "--binary is for one architecture; name it with --arch"
    );
    find_tools(args)?;
    notices::run(true)?;
    let out = root().join(&args.out);
    for &arch in &args.arch {
        let binary = args.binary.clone().map_or_else(|| binary::build(arch, &args.build), Ok)?;
        let stage = Stage::new(arch, &binary)?;
        for &format in &args.format {
            let file = stage.pack(format, args.revision, args.binary.is_some(), &out)?;
            println!("{:5.1} MB  {}", fs::metadata(&file)?.len() as f64 / 1e6, file.display());
            if args.check {
                // Also build the next revision, so that the checks can test an upgrade.
                stage.pack(format, args.revision + 1, true, &out.join("next"))?;
            }
        }
    }
    if args.check {
        let mut check = Command::new("bash");
        output(check.arg(root().join("deploy/check/run")).arg(out).stdout(Stdio::inherit()))?;
    }
    Ok(())
}

/// Checks that all tools are installed, so that a missing one is reported before the long build.
fn find_tools(args: &Args) -> anyhow::Result<()> {
    let packers = args.format.iter().map(|format| match format {
        Format::Deb => "cargo-deb".to_owned(),
        Format::Rpm => "cargo-generate-rpm".to_owned(),
        Format::Tar => "tar".to_owned(),
    });
    let foreign = args.arch.iter().filter(|arch| !arch.is_native()).map(|arch| arch.machine());
    let cross =
        foreign.flat_map(|name| [format!("qemu-{name}-static"), format!("{name}-linux-gnu-gcc")]);
    for name in packers.chain(cross) {
        let is_installed = tools::find(&name).arg("--version").output().is_ok();
        ensure!(is_installed, "{name} is missing; {}", tools::ADVICE);
    }
    if args.binary.is_none() {
        args.arch.iter().try_for_each(|arch| args.build.pgo(*arch).map(drop))?;
    }
    Ok(())
}

/// A staging folder with `usr/` as it will be installed, the install scripts, and the packaging
/// manifest.
struct Stage {
    arch: Arch,
    dir: PathBuf,
}

impl Stage {
    fn new(arch: Arch, binary: &Path) -> anyhow::Result<Self> {
        let stage = Self { arch, dir: root().join("target/stage").join(arch.debian()) };
        let bytes = read(binary)?;
        if stage.dir.exists() {
            fs::remove_dir_all(&stage.dir)?;
        }
        let binary = stage.write("usr/bin/spanmq", bytes, 0o755)?;
        for (source, path) in FILES {
            stage.write(path, read(&root().join(source))?, 0o644)?;
        }
        for (shell, path) in COMPLETIONS {
            stage.write(
                path,
                output(arch.command(&binary).args(["completions", shell]))?,
                0o644,
            )?;
        }
        let pages = stage.dir.join("usr/share/man/man1");
        output(arch.command(&binary).arg("man").arg(&pages))?;
        output(Command::new("gzip").arg("-9nr").arg(&pages))?;
        let lifecycle = include_str!("../../deploy/package/lifecycle.sh");
        for (path, ending) in SCRIPTS {
            stage.write(path, format!("{lifecycle}\n{ending}\n"), 0o755)?;
        }
        let manifest = include_str!("../../deploy/package/manifest.toml");
        stage.write("Cargo.toml", manifest.replace("@VERSION@", VERSION), 0o644)?;
        Ok(stage)
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>, mode: u32) -> anyhow::Result<PathBuf> {
        let file = self.dir.join(path);
        fs::create_dir_all(file.parent().expect("the file is inside the staging folder"))
            .and_then(|()| fs::write(&file, content))
            .and_then(|()| fs::set_permissions(&file, fs::Permissions::from_mode(mode)))
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(file)
    }

    fn pack(
        &self,
        format: Format,
        revision: u32,
        fast: bool,
        out: &Path,
    ) -> anyhow::Result<PathBuf> {
        let (machine, debian) = (self.arch.machine(), self.arch.debian());
        let (mut packer, ending, start) = match format {
            Format::Deb => {
                let mut deb = tools::find("cargo-deb");
                deb.args(["--quiet", "--no-build", "--no-strip", "--target", &self.arch.target()]);
                deb.args(["--compress-system", "--compress-type", if fast { "gz" } else { "xz" }]);
                deb.args(fast.then_some("--fast"));
                deb.args(["--deb-revision", &revision.to_string(), "--output"]);
                (deb, format!("_{debian}.deb"), format!("spanmq_{VERSION}-{revision}"))
            }
            Format::Rpm => {
                let mut rpm = tools::find("cargo-generate-rpm");
                rpm.args([
                    "--arch",
                    machine,
                    "--payload-compress",
                    if fast { "none" } else { "xz" },
                ]);
                rpm.args(["--set-metadata", &format!("release = '{revision}'"), "--output"]);
                (rpm, format!(".{machine}.rpm"), format!("spanmq-{VERSION}-{revision}"))
            }
            Format::Tar => {
                let mut tar = tools::find("tar");
                tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0"]);
                tar.args(["--mode=a+rX,go-w", &format!("--transform=s,^,spanmq-{VERSION}/,")]);
                tar.args(["install.sh", "usr", "--file"]);
                (tar, format!("-{machine}.tar.gz"), format!("spanmq-{VERSION}-{revision}"))
            }
        };
        remove_earlier(out, &ending).with_context(|| format!("cannot use {}", out.display()))?;
        let file = out.join(start + &ending);
        output(packer.arg(&file).current_dir(&self.dir))?;
        Ok(file)
    }
}

/// Removes earlier packages with this file name ending, because the Dockerfile expects exactly one
/// per architecture.
fn remove_earlier(out: &Path, ending: &str) -> std::io::Result<()> {
    fs::create_dir_all(out)?;
    for entry in fs::read_dir(out)? {
        let name = entry?.file_name();
        if name.to_str().is_some_and(|name| name.starts_with("spanmq") && name.ends_with(ending)) {
            fs::remove_file(out.join(name))?;
        }
    }
    Ok(())
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}
