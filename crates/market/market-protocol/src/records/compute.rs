//! The records that describe a VM and its workload identity. The protocol fixes their field names.

use crate::error::{ensure, invalid};
use crate::{RecordType, Result};
use atproto::Did;
use node_api::Architecture;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const MAX_ROLE_BYTES: usize = 253;
const MAX_USER_DATA_BYTES: usize = 128 << 10;
const DEFAULT_KIND: &str = "vm";
const DEFAULT_CPUS: u32 = 2;
const DEFAULT_MEMORY: &str = "4G";
const DEFAULT_DISK: &str = "10G";

/// A requested VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vm {
    /// The requester's name for the VM.
    pub role: String,
    /// The cloud-config. It is public and must not contain secrets.
    #[serde(default)]
    pub user_data: String,
    /// The number of CPUs. Defaults to 2.
    pub cpus: Option<u32>,
    /// The memory size. Defaults to `4G`.
    pub mem: Option<String>,
    /// The disk size. Defaults to `10G`.
    pub disk: Option<String>,
    /// The kind of workload. Defaults to `vm`, which is an amd64 VM. `vm-arm64` is an arm64 VM.
    pub kind: Option<String>,
    /// The requested `country` and `region`.
    pub location: Option<Value>,
    /// The `url` and `sha256` of a custom image.
    pub image: Option<Value>,
}

impl RecordType for Vm {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.vm";
    const MAX_BYTES: usize = 192 << 10;

    fn validate(&self) -> Result<()> {
        // The role becomes part of a colon-separated token subject.
        let is_name = (1..=MAX_ROLE_BYTES).contains(&self.role.len())
            && self.role.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        ensure!(is_name, InvalidRequest, "role must be 1 to {MAX_ROLE_BYTES} letters, digits or characters of -_.");
        let size = self.user_data.len();
        ensure!(
            size <= MAX_USER_DATA_BYTES,
            InvalidRequest,
            "user_data has {size} bytes; the limit is {MAX_USER_DATA_BYTES}"
        );
        ensure!(self.resources()?.cpus > 0, InvalidRequest, "cpus must be at least 1");
        Ok(())
    }
}

impl Vm {
    /// Returns the `kind` of a VM with this architecture. The architecture has no field of its own, because a bidder
    /// would ignore an unknown field, whereas it declines an unknown kind.
    pub fn kind_for(architecture: Architecture) -> Option<String> {
        (architecture != Architecture::default()).then(|| format!("{DEFAULT_KIND}-{architecture}"))
    }

    /// Returns the architecture of a `kind`, or `None` if that is not a kind of VM.
    pub fn architecture_of(kind: Option<&str>) -> Option<Architecture> {
        let kind = kind.filter(|kind| !kind.is_empty() && *kind != DEFAULT_KIND);
        Architecture::ALL.iter().copied().find(|architecture| Self::kind_for(*architecture).as_deref() == kind)
    }

    /// Returns the VM's architecture, or `None` if the workload is not a VM.
    pub fn architecture(&self) -> Option<Architecture> {
        Self::architecture_of(self.kind.as_deref())
    }

    /// Returns the VM's size with defaults applied.
    pub fn resources(&self) -> Result<Resources> {
        Ok(Resources {
            cpus: self.cpus.unwrap_or(DEFAULT_CPUS),
            memory_mib: Resources::parse_mib(self.mem.as_deref().unwrap_or(DEFAULT_MEMORY))?,
            disk_mib: Resources::parse_mib(self.disk.as_deref().unwrap_or(DEFAULT_DISK))?,
        })
    }
}

/// The size of a VM or the capacity of a bidder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory, in MiB.
    pub memory_mib: u32,
    /// Disk space, in MiB.
    pub disk_mib: u32,
}

impl Resources {
    /// Returns whether no resource exceeds `limit`.
    pub(crate) fn fits_in(self, limit: Self) -> bool {
        self.cpus <= limit.cpus && self.memory_mib <= limit.memory_mib && self.disk_mib <= limit.disk_mib
    }

    pub(crate) fn saturating_add(self, other: Self) -> Self {
        Self {
            cpus: self.cpus.saturating_add(other.cpus),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
            disk_mib: self.disk_mib.saturating_add(other.disk_mib),
        }
    }

    /// Parses a size such as `512M`, `4G` or `4GiB`. All units are binary.
    pub(crate) fn parse_mib(text: &str) -> Result<u32> {
        let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let factor = match unit.trim().to_ascii_uppercase().as_str() {
            "M" | "MB" | "MI" | "MIB" => Some(1),
            "G" | "GB" | "GI" | "GIB" => Some(1 << 10),
            "T" | "TB" | "TI" | "TIB" => Some(1 << 20),
            _ => None,
        };
        let size = number.parse::<u32>().ok().and_then(|number| number.checked_mul(factor?));
        size.filter(|size| *size > 0).ok_or_else(|| invalid(format!("{text:?} is not a size such as 512M or 4G")))
    }
}

/// Describes how a bidder's guests obtain workload tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadIdentity {
    /// The OIDC issuer of the tokens.
    pub issuer_uri: String,
    /// The last segment of the bidder's DID. It identifies the bidder in token subjects.
    pub actx: String,
    /// The template of the token subject.
    pub subject: String,
    /// The token exchange mechanism.
    pub to_issue: String,
    /// The HTTP route that issues tokens.
    pub url_route: String,
    /// The guest file that holds the login token.
    pub token_path: String,
    /// The guest file that holds the URL of the guest control plane.
    pub url_path: String,
    /// The guest file that describes the contract.
    pub accept_path: String,
}

impl RecordType for WorkloadIdentity {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.config.wif.simple";
    const MAX_BYTES: usize = 4 << 10;
}

impl WorkloadIdentity {
    /// Returns the standard configuration for a guest control plane at `base_url`.
    pub fn new(bidder: &Did, base_url: &str) -> Self {
        Self {
            issuer_uri: format!("{}/v1/identity/oidc", base_url.trim_end_matches('/')),
            actx: last_segment(bidder).into(),
            subject: "actx:{actx}:plc:{did-plc-key}:role:{role}".into(),
            to_issue: "openbao-identity-oidc".into(),
            url_route: "/v1/identity/oidc/token".into(),
            token_path: "/root/secrets/openbao/token".into(),
            url_path: "/root/secrets/digitalocean.com/serviceaccount/base_url".into(),
            accept_path: "/root/secrets/publicdomainrelay.com/market/accept.json".into(),
        }
    }

    /// Returns the token subject of the VM named `role`.
    ///
    /// Only a `did:plc`, whose ID is a hash, is shortened to its last segment. The owner of a `did:web` chooses its
    /// segments. If it were shortened too, `did:web:example.com:ID` would obtain the subjects of `did:plc:ID`.
    pub fn subject_for(&self, requester: &Did, role: &str) -> String {
        let requester = requester.as_str().strip_prefix("did:plc:").unwrap_or(requester.as_str());
        self.subject
            .replacen("{actx}", &self.actx, 1)
            .replacen("{did-plc-key}", requester, 1)
            .replacen("{role}", role, 1)
    }
}

fn last_segment(did: &Did) -> &str {
    did.as_str().rsplit(':').next().unwrap_or_default()
}
