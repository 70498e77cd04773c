//! Finds the requests to a public cluster that need the same credentials as those to a private one.
//!
//! A private Ingress covers its host names, whichever route serves them. A private Service covers each route that leads to it,
//! whichever host name that has.

use crate::copies::{self, Copies};
use crate::routes::{Route, named_hosts};
use api::access::{AUTH_ANNOTATION, requires_auth};
use controller_runtime::{Informers, ObjectKey, Store};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::sync::Arc;

/// Indexes the private objects by [`ANY`], and the Ingresses among them also by their hosts and relative names.
const INDEX: &str = "ingress.private";
const ANY: &str = "";

pub(crate) fn is_private(metadata: &ObjectMeta) -> bool {
    let value = metadata.annotations.as_ref().and_then(|annotations| annotations.get(AUTH_ANNOTATION));
    requires_auth(value.map(String::as_str))
}

/// The host name of a request, and the objects that serve it.
#[derive(Clone)]
pub(crate) struct Destination {
    cluster: Arc<str>,
    pub(crate) host: String,
    ingress: Option<ObjectKey>,
    services: Vec<ObjectKey>,
    has_private_http_route: bool,
}

impl Destination {
    pub(crate) fn new(cluster: &Arc<str>, host: &str, route: Option<&Route>) -> Self {
        let mut destination = Self {
            cluster: cluster.clone(),
            host: host.to_owned(),
            ingress: None,
            services: Vec::new(),
            has_private_http_route: false,
        };
        match route {
            Some(Route::Ingress(ingress, backend)) => {
                destination.services.extend(backend.service.iter().map(|service| ingress.sibling(&service.name)));
                destination.ingress = Some(ingress.clone());
            }
            Some(Route::Http(rule)) => {
                destination.services = rule.services();
                destination.has_private_http_route = is_private(rule.route_metadata());
            }
            None => {}
        }
        destination
    }
}

#[derive(Clone)]
pub(crate) struct PrivateRoutes {
    ingresses: Store<Ingress>,
    services: Store<Service>,
    copies: Copies,
}

impl PrivateRoutes {
    pub(crate) fn new(informers: &Informers, copies: Copies) -> Self {
        let ingresses = informers.of::<Ingress>().store().clone();
        ingresses.add_index(INDEX, |ingress| {
            if !is_private(&ingress.metadata) {
                return Vec::new();
            }
            let hosts = named_hosts(ingress).chain([ANY]).map(str::to_owned);
            hosts.chain(named_hosts(ingress).map(copies::relative_name)).collect()
        });
        let services = informers.of::<Service>().store().clone();
        services.add_index(INDEX, |service| Vec::from_iter(is_private(&service.metadata).then(|| ANY.to_owned())));
        Self { ingresses, services, copies }
    }

    /// Whether a cluster has a private Ingress or Service.
    pub(crate) fn exist_in(&self, cluster: &Arc<str>) -> bool {
        !self.ingresses.indexed(INDEX, cluster, ANY).is_empty()
            || !self.services.indexed(INDEX, cluster, ANY).is_empty()
    }

    pub(crate) fn covers(&self, destination: &Destination) -> bool {
        let Destination { cluster, host, ingress, services, has_private_http_route } = destination;
        let is_private_ingress = |key| self.ingresses.get(key).is_some_and(|ingress| is_private(&ingress.metadata));
        let is_private_service = |key| self.services.get(key).is_some_and(|service| is_private(&service.metadata));
        let is_private_host = |pattern: &String| !self.ingresses.indexed(INDEX, cluster, pattern).is_empty();
        *has_private_http_route
            || ingress.iter().any(is_private_ingress)
            || services.iter().any(is_private_service)
            || self.copies.patterns(cluster, host).iter().any(is_private_host)
    }
}
