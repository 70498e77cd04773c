//! The architectures for which the programs are built.

/// An architecture, with its names in the build tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The name in Debian and in OCI images.
    pub architecture: &'static str,
    /// The name in `uname -m`.
    pub machine: &'static str,
    /// The Debian package with QEMU for such guests.
    pub qemu_package: &'static str,
}

impl Target {
    /// x86-64.
    pub const AMD64: Self = Self { architecture: "amd64", machine: "x86_64", qemu_package: "qemu-system-x86" };
    /// 64-bit Arm.
    pub const ARM64: Self = Self { architecture: "arm64", machine: "aarch64", qemu_package: "qemu-system-arm" };
    /// The architecture of this host.
    pub const NATIVE: Self = if cfg!(target_arch = "aarch64") { Self::ARM64 } else { Self::AMD64 };

    /// The other architecture.
    pub fn other(self) -> Self {
        if self == Self::AMD64 { Self::ARM64 } else { Self::AMD64 }
    }

    /// The Rust target.
    pub fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine)
    }

    /// The name of a program of the GNU toolchain for this architecture, such as `gcc`.
    pub fn tool(self, name: &str) -> String {
        if self == Self::NATIVE { name.to_owned() } else { format!("{}-linux-gnu-{name}", self.machine) }
    }
}
