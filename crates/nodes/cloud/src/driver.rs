//! The trait for the API of a cloud.

use async_trait::async_trait;
use compute_api::pricing::Offering;
use compute_api::{Architecture, Secret};
use serde::{Deserialize, Serialize};

const MAX_MESSAGE_CHARS: usize = 400;

/// One account and region of a cloud. Every driver passes [`conformance`](crate::conformance).
#[async_trait]
pub trait Cloud: Send + Sync + 'static {
    /// Lists the machine types that the region sells.
    async fn offerings(&self) -> Result<Vec<Offering>, Error>;

    /// Requests a VM with a Debian image, a firewall without inbound rules and no role. Returns its ID. The VM can still
    /// fail to appear. After any error but [`ErrorKind::Unknown`], no VM exists.
    async fn create(&self, spec: &VmSpec) -> Result<String, Error>;

    /// Lists the VMs that [`create`](Self::create) has made for any server. The list can be stale.
    async fn list(&self) -> Result<Vec<Vm>, Error>;

    /// Deletes a VM with its disk and its address. Succeeds if it does not exist.
    async fn delete(&self, id: &str) -> Result<(), Error>;

    /// Returns the account's limit on VMs, if the API shows it.
    async fn quota(&self) -> Result<Option<Quota>, Error> {
        Ok(None)
    }

    /// Returns why the last request for a VM had no SSH key, if the cloud wants one.
    fn ssh_key_error(&self) -> Option<Error> {
        None
    }
}

/// A request for a VM.
#[derive(Clone, Debug)]
pub struct VmSpec {
    /// The ID of the server that requests it, in lower-case hexadecimal.
    pub server: String,
    /// The UID of its NodeClaim.
    pub machine: String,
    /// The name of an offering.
    pub machine_type: String,
    /// The architecture of that offering.
    pub architecture: Architecture,
    /// The cloud-config, which contains the enrolment secret.
    pub user_data: Secret,
}

impl VmSpec {
    /// The start of the name of each VM.
    pub(crate) const NAME_PREFIX: &str = "socialweb-";

    pub(crate) fn name(&self) -> String {
        format!("{}{}", Self::NAME_PREFIX, self.machine)
    }
}

/// A VM that the cloud lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vm {
    /// The cloud's ID.
    pub id: String,
    /// [`VmSpec::server`].
    pub server: String,
    /// [`VmSpec::machine`].
    pub machine: String,
    /// [`VmSpec::machine_type`].
    #[serde(rename = "type")]
    pub machine_type: String,
    /// Its power state.
    pub state: VmState,
}

/// The power state of a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VmState {
    /// It is being created, or is in a state that the driver does not know.
    Starting,
    /// It runs.
    Running,
    /// It is powered off, and may still be billed.
    Off,
}

/// The number of VMs that an account may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The VMs that exist, including those of other programs.
    pub used: u64,
    /// The maximum.
    pub limit: u64,
}

/// The cause of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ErrorKind {
    /// The region has no VM of this type now.
    SoldOut,
    /// The account may have no further VM.
    Quota,
    /// The account has made too many calls.
    RateLimited,
    /// The token is invalid, or lacks a permission.
    Unauthorized,
    /// The cloud has refused the call for another reason.
    Rejected,
    /// The call has not reached the cloud.
    Unreachable,
    /// The call may or may not have taken effect.
    Unknown,
}

impl ErrorKind {
    /// A description that a tenant may see.
    pub(crate) fn summary(self) -> &'static str {
        match self {
            Self::SoldOut => "the machine type is sold out",
            Self::Quota => "the cloud account has reached its quota",
            Self::RateLimited => "the cloud account has reached its rate limit",
            Self::Unauthorized => "the cloud does not accept the token",
            Self::Rejected => "the cloud has refused the request",
            Self::Unreachable => "the cloud cannot be reached",
            Self::Unknown => "the cloud has sent no valid response",
        }
    }
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}: {message}", kind.summary())]
pub struct Error {
    /// The cause.
    pub kind: ErrorKind,
    /// The details, which can describe the operator's account.
    pub message: String,
}

impl Error {
    /// Shortens `message`, and removes its control characters.
    pub fn new(kind: ErrorKind, message: impl std::fmt::Display) -> Self {
        let message = message.to_string().replace(char::is_control, " ");
        Self { kind, message: message.trim().chars().take(MAX_MESSAGE_CHARS).collect() }
    }

    /// Converts the error of a call that precedes the request for a VM, which therefore does not exist.
    pub(crate) fn before_create(self) -> Self {
        if self.kind == ErrorKind::Unknown { Self { kind: ErrorKind::Unreachable, ..self } } else { self }
    }
}

/// Replaces each of `secrets` in a text from a cloud or a program.
pub(crate) fn redact<'a>(text: &str, secrets: impl IntoIterator<Item = &'a str>) -> String {
    let mut text = text.to_owned();
    for secret in secrets.into_iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, "[redacted]");
    }
    text
}
