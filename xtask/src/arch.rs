//! The CPU architectures for which packages are built.

use std::path::Path;
use std::process::Command;

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Arch {
    #[value(alias = "x86_64")]
    Amd64,
    #[value(alias = "aarch64")]
    Arm64,
}

impl Arch {
    pub(crate) fn native() -> Option<Self> {
        [Self::Amd64, Self::Arm64].into_iter().find(|arch| arch.is_native())
    }

    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub(crate) fn debian(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    pub(crate) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    pub(crate) fn is_native(self) -> bool {
        self.machine() == std::env::consts::ARCH
    }

    /// A command that runs a binary of this architecture, through QEMU if the host's differs.
    pub(crate) fn command(self, binary: &Path) -> Command {
        if self.is_native() {
            return Command::new(binary);
        }
        let mut qemu = Command::new(format!("qemu-{}-static", self.machine()));
        qemu.arg(binary);
        qemu
    }
}
