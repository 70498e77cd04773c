//! Names the files through which commands find a server on the same host.

use anyhow::{Context, Result};
use std::fs::DirBuilder;
#[cfg(unix)]
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The file in the state directory with the address of the running server.
pub const ADDRESS: &str = "address";
/// The file in the state directory with the URL of the gateway.
pub const GATEWAY_URL: &str = "gateway-url";
/// The Unix socket in the state directory on which the gateway serves the operator account without a credential.
pub const GATEWAY_SOCKET: &str = "gateway.sock";
/// The file in a bidder's state directory with the URL of its status page.
pub const STATUS_URL: &str = "status-url";
/// The file in the state directory in which a server with an external store lists its replicas.
pub const REPLICAS: &str = "replicas.json";
/// The file in the state directory that asks a replica to drain. The replica removes it when it has done so.
pub const DRAIN_REQUEST: &str = "drain-request";
/// The administrator's kubeconfig in the state directory.
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";

/// Creates a directory and its parents with mode 0700. On Windows, they inherit the ACL of their parent.
pub fn private_directory(path: &Path) -> Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    builder.mode(0o700);
    builder.create(path).with_context(|| format!("cannot create the directory {}", path.display()))
}
