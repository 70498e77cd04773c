//! Reads the routes of a hibernated private cluster from the store.
//!
//! A TLS handshake needs them to choose a certificate, and precedes the check of the visitor. Loading the cluster for it
//! would let a crawler keep the cluster in memory.

use crate::context::Context;
use crate::copies::Copies;
use crate::gateway_api::Gateways;
use crate::limits::tenant_of;
use crate::routes::Routes;
use controller_runtime::{
    ApiKind, ApiResource, Client, ClientError, ClientOptions, Informer, InformerOptions, Informers,
};
use serde::Deserialize;
use std::sync::Arc;

/// A cluster with a larger list is loaded instead, which charges its objects to the account.
const MAX_LIST_BYTES: usize = 512 << 10;
/// Most releases of Gateway API serve ReferenceGrants only in this version.
const EARLIER_VERSION: &str = "v1beta1";

/// Returns `None` if the caller must load the cluster, and use the shared caches.
pub(crate) async fn of_hibernated(context: &Context, cluster: &Arc<str>) -> Option<Routes> {
    let is_private = context.clusters.get(cluster).is_some_and(|object| object.is_private());
    if !is_private || !context.services.hibernation().is_hibernated(cluster) {
        return None;
    }
    let _lock = context.stored_route_reads.lock(tenant_of(cluster).to_owned()).await;
    let gateway_domain = context.routes.gateways.is_some().then_some(context.options.domain.as_str());
    match read(&context.client.cluster(cluster.clone()), context.routes.copies.clone(), gateway_domain).await {
        Ok(routes) => Some(routes),
        Err(error) => {
            tracing::debug!(%cluster, %error, "cannot read the routes of a hibernated cluster; loading it");
            None
        }
    }
}

/// `gateway_domain` is the domain of the clusters' subdomains, if the proxy serves Gateway API.
async fn read(client: &Client, copies: Copies, gateway_domain: Option<&str>) -> Result<Routes, ClientError> {
    let client = client.with_limits(ClientOptions { max_response_bytes: MAX_LIST_BYTES, ..*client.options() });
    // These informers never start.
    let informers = Informers::new(&client, InformerOptions::default());
    let mut routes = Routes::new(&informers, copies);
    fill(&client, &routes.ingresses).await?;
    fill(&client, &routes.classes).await?;
    if let Some(domain) = gateway_domain {
        routes.gateways = Some(Gateways::read(&client, &informers, domain).await?);
    }
    Ok(routes)
}

/// Adds the objects of the client's cluster to an informer. A kind whose CRD is missing has none.
pub(crate) async fn fill<K: ApiResource>(client: &Client, informer: &Informer<K>) -> Result<(), ClientError> {
    #[derive(Deserialize)]
    struct List<T> {
        items: Vec<T>,
    }
    let preferred = ApiKind::of::<K>();
    let earlier = ApiKind { version: EARLIER_VERSION.into(), ..preferred.clone() };
    for kind in [preferred, earlier] {
        let list: List<K> = match client.get_json(&kind.path("")).await {
            Err(error) if error.is_not_found() => continue,
            result => result?,
        };
        for object in list.items {
            informer.store().apply(client.cluster_name(), object);
        }
        break;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clusters, Stream};
    use controller_runtime::FakeApi;
    use k8s_openapi::api::networking::v1::Ingress;
    use runtime::BoxError;
    use serde_json::json;
    use std::net::SocketAddr;

    struct NoClusters;

    #[async_trait::async_trait]
    impl Clusters for NoClusters {
        fn get(&self, _: &str) -> Option<Arc<api::Cluster>> {
            None
        }

        fn limit_reached(&self, _: &str) -> Option<&'static str> {
            None
        }

        fn keep_awake(&self, _: &str) -> Box<dyn Send + Sync> {
            Box::new(())
        }

        async fn connect(&self, _: &str, _: &str, _: SocketAddr) -> Result<Box<dyn Stream>, BoxError> {
            Err("there is no node".into())
        }
    }

    #[tokio::test]
    async fn the_stored_routes_select_the_secret_and_the_names_of_orders() {
        let cluster: Arc<str> = "first".into();
        let client = Client::wildcard(Arc::new(FakeApi::default())).cluster(cluster.clone());
        let spec = json!({"rules": [{"host": "a.example"}], "tls": [{"hosts": ["b.example"], "secretName": "site"}]});
        let ingress = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec});
        client.create::<Ingress>(&test_support::from_value(ingress).unwrap()).await.unwrap();

        let routes = read(&client, Copies::new("test", Arc::new(NoClusters)), Some("test")).await.unwrap();
        let secret = routes.tls_secret(&cluster, "b.example").await.unwrap();
        assert_eq!((&*secret.namespace, &*secret.name), ("default", "site"));
        assert!(routes.tls_secret(&cluster, "a.example").await.is_none());
        assert!(routes.names_exactly(&cluster, "a.example").await);
        assert!(!routes.names_exactly(&cluster, "c.example").await);
    }
}
