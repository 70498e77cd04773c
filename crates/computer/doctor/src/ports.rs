//! Checks that the server's host names lead to its ports.

use super::{Finding, probe};
use futures_util::future::{join_all, try_join_all};
use std::sync::Arc;

const CHECK: &str = "ports";

/// A public address of the server.
pub struct Target {
    /// The service, as the findings name it.
    pub service: &'static str,
    /// The host name or IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether this is the Kubernetes API, whose certificate proves that the connection reached this server.
    pub is_api: bool,
}

/// `api_ca_pem` holds the CA of the API server.
pub async fn check(targets: Vec<Target>, api_ca_pem: &str) -> Vec<Finding> {
    let checks = targets.into_iter().map(|target| check_target(target, api_ca_pem));
    join_all(checks).await
}

async fn check_target(Target { service, host, port, is_api }: Target, api_ca_pem: &str) -> Finding {
    let Ok(addresses) = probe::resolve(&host).await else {
        let message = format!("{host}:{port} ({service}) is not checked, because the name does not resolve");
        return Finding::unknown(CHECK, message, "fix the findings about DNS");
    };
    let streams = match probe::connect_to_all(&addresses, port).await {
        Ok(streams) => streams,
        Err(error) => {
            let fix = format!(
                "allow TCP port {port} in the firewalls of this host and its provider, and remove any DNS record of \
                 {host} that leads elsewhere. Behind NAT, forward the port for connections from inside too"
            );
            return Finding::error(CHECK, format!("{host}:{port} ({service}): {error:#}"), fix);
        }
    };
    if is_api {
        let tls = Arc::new(transport::tls::client(transport::roots::from_pem_lossy(api_ca_pem.as_bytes())));
        if let Err(error) = try_join_all(streams.into_iter().map(|stream| probe::handshake(&tls, &host, stream))).await
        {
            let message = format!("{host}:{port} ({service}) does not present this server's certificate: {error:#}");
            let fix = "point the name at this server. A proxy or CDN in between must forward TCP, not terminate TLS";
            return Finding::error(CHECK, message, fix);
        }
    }
    Finding::ok(CHECK, format!("{host}:{port} ({service}) accepts connections from this host"))
}
