//! Looks up the TXT records with which the owners of domains assign them to clusters.

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::RecordType;
use runtime::BoxError;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the values of a host's challenge record, or an empty set if it does not exist. Without `server`, it uses the
/// host's resolver. It caches nothing.
pub(super) async fn challenge_values(server: Option<SocketAddr>, host: &str) -> Result<BTreeSet<String>, BoxError> {
    let resolver = match server {
        None => TokioResolver::builder_tokio()?.build()?,
        Some(server) => {
            let mut name_server = NameServerConfig::udp_and_tcp(server.ip());
            for connection in &mut name_server.connections {
                connection.port = server.port();
            }
            let config = ResolverConfig::from_name_servers(vec![name_server]);
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build()?
        }
    };
    // The final dot disables the host's search domains.
    let name = format!("{}.", api::ingress::challenge_name(host));
    match tokio::time::timeout(LOOKUP_TIMEOUT, resolver.txt_lookup(name)).await? {
        Ok(records) => {
            let texts = records.answers().iter().filter(|record| record.record_type() == RecordType::TXT);
            Ok(texts.map(|record| record.data.to_string().trim().to_owned()).collect())
        }
        Err(error) if is_negative_response(&error) => Ok(BTreeSet::new()),
        Err(error) => Err(error.into()),
    }
}

fn is_negative_response(error: &NetError) -> bool {
    let NetError::Dns(DnsError::NoRecordsFound(answer)) = error else { return false };
    matches!(answer.response_code, ResponseCode::NXDomain | ResponseCode::NoError)
}
