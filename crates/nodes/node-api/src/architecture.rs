//! The CPU architectures of nodes and VMs.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The label that holds the [`Architecture`] of a Node or a NodeClaim.
pub const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";

/// The start of a 64-bit little-endian ELF file.
const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";
/// The offset of `e_machine` in an ELF header.
const ELF_MACHINE_OFFSET: usize = 0x12;

/// A CPU architecture. Objects and records that name none are for the default, which earlier releases assumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    /// x86-64.
    #[default]
    Amd64,
    /// 64-bit Arm.
    Arm64,
}

impl Architecture {
    /// All architectures.
    pub const ALL: &[Self] = &[Self::Amd64, Self::Arm64];

    /// The architecture for which this program was compiled.
    pub const NATIVE: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// The name that Kubernetes, OCI and Debian use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name that `uname -m`, QEMU and Rust use.
    pub const fn machine_name(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Reads [`ARCHITECTURE_LABEL`]. A missing or unknown value selects the default.
    pub fn from_labels(labels: Option<&BTreeMap<String, String>>) -> Self {
        labels.and_then(|labels| labels.get(ARCHITECTURE_LABEL)?.parse().ok()).unwrap_or_default()
    }

    /// Returns the architecture of an ELF file, given at least its first 20 bytes.
    pub fn from_elf(header: &[u8]) -> Option<Self> {
        if !header.starts_with(ELF_MAGIC) {
            return None;
        }
        match u16::from_le_bytes(*header.get(ELF_MACHINE_OFFSET..)?.first_chunk()?) {
            62 => Some(Self::Amd64),
            183 => Some(Self::Arm64),
            _ => None,
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The text is not the name of an [`Architecture`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the architecture must be amd64 or arm64")]
pub struct UnknownArchitecture;

impl FromStr for Architecture {
    type Err = UnknownArchitecture;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL.iter().copied().find(|architecture| architecture.as_str() == name).ok_or(UnknownArchitecture)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_json_use_the_same_names() {
        for architecture in Architecture::ALL {
            assert_eq!(architecture.to_string().parse(), Ok(*architecture));
            assert_eq!(serde_json::json!(architecture), architecture.as_str());
        }
        assert_eq!("aarch64".parse::<Architecture>(), Err(UnknownArchitecture));
    }

    #[test]
    fn an_elf_header_names_its_architecture() {
        let executable = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(Architecture::from_elf(&executable), Some(Architecture::NATIVE));
        assert_eq!(Architecture::from_elf(&executable[..19]), None);
        let mut header = executable[..20].to_vec();
        for (machine, expected) in [(183, Some(Architecture::Arm64)), (243, None)] {
            header[ELF_MACHINE_OFFSET] = machine;
            assert_eq!(Architecture::from_elf(&header), expected);
        }
    }
}
