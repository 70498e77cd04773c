//! Configures and starts a control plane.

use crate::controller::UntypedController;
use crate::registration::{self, Registration};
use crate::{ControlPlane, Controller, Error, Spec};
use apimachinery::builtin::{self, base};
use apiserver::{Server, ServerBuilder};
use controller_runtime::{ApiKind, ApiResource, InformerOptions, Informers};
use serde::de::IgnoredAny;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// How long open requests may take to finish at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
const KUBERNETES_SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const DNS_SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

/// The configuration of a [`ControlPlane`]. By default, it keeps its objects in memory and opens no socket.
///
/// [`start`](Self::start) reports all errors, including those of invalid kinds.
#[derive(Default)]
#[must_use]
pub struct Builder {
    directory: Option<PathBuf>,
    address: Option<SocketAddr>,
    server_names: Vec<String>,
    registrations: Vec<Result<Registration, Error>>,
    controllers: Vec<UntypedController>,
}

impl Builder {
    /// Stores objects durably in the subdirectory `store` of `directory`, creating both if necessary. Only one control
    /// plane at a time can use a directory.
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// Serves HTTPS on `address`. Port 0 selects a free port, which [`ControlPlane::address`] reports.
    pub fn listen(mut self, address: impl Into<SocketAddr>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// Adds a DNS name or an IP address to the serving certificate, which always covers `localhost` and the listen
    /// address. Kubeconfigs use the first name that is added.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_names.push(name.into());
        self
    }

    /// Serves the kind that `S` defines, by creating or updating its CustomResourceDefinition at startup.
    pub fn kind<S: Spec>(mut self) -> Self {
        self.registrations.push(Registration::from_type::<S>());
        self
    }

    /// Creates or updates the CustomResourceDefinitions of a manifest at startup. `manifest` is JSON, or YAML with one or
    /// more documents.
    pub fn crds(mut self, manifest: &str) -> Self {
        match Registration::from_manifest(manifest) {
            Ok(registrations) => self.registrations.extend(registrations.into_iter().map(Ok)),
            Err(error) => self.registrations.push(Err(error)),
        }
        self
    }

    /// Runs a controller until shutdown.
    pub fn controller<K: ApiResource>(mut self, controller: Controller<K>) -> Self {
        self.controllers.push(controller.untyped);
        self
    }

    /// Starts the control plane on the current Tokio runtime. When this returns, all registered kinds are served.
    ///
    /// # Errors
    /// If the directory or the address is unavailable, or a kind cannot be registered or watched. Nothing keeps running,
    /// and the directory is unlocked.
    pub async fn start(self) -> Result<ControlPlane, Error> {
        let registrations = self.registrations.into_iter().collect::<Result<Vec<_>, _>>()?;
        let store = Arc::new(crate::storage::open(self.directory).await?);
        let (listener, address) = match self.address {
            Some(address) => Some(bind(address).await.map_err(|source| Error::Listen { address, source })?),
            None => None,
        }
        .unzip();
        let server = open_server(store.clone(), address, &self.server_names).await?;
        let url = address.map(|address| url(address, self.server_names.first()));
        let mut plane = ControlPlane::new(server, store, address, url);
        let client = plane.client();
        let watched: Vec<_> = self.controllers.iter().flat_map(|controller| controller.kinds.clone()).collect();
        if let Err(error) = prepare_kinds(&plane, &registrations, &watched).await {
            // The first error is the one that the caller can fix.
            let _ = plane.shutdown().await;
            return Err(error);
        }
        // The standard controllers remove fields from the objects in their caches, so these are separate.
        let informers = Informers::for_cluster(&client, InformerOptions::default());
        for controller in self.controllers {
            controller.spawn(&client, &informers, plane.tasks());
        }
        informers.start(plane.tasks());
        if let Some(listener) = listener {
            plane.serve(listener);
        }
        Ok(plane)
    }
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder")
            .field("directory", &self.directory)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

async fn bind(address: SocketAddr) -> std::io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(address).await?;
    let bound = listener.local_addr()?;
    Ok((listener, bound))
}

async fn open_server(
    store: Arc<store::Closable>,
    address: Option<SocketAddr>,
    names: &[String],
) -> Result<Server, Error> {
    let api_server = address.map_or((Ipv4Addr::LOCALHOST, 443).into(), connect_address);
    let mut options = apiserver::Options {
        shutdown_grace: SHUTDOWN_GRACE,
        serving_addresses: vec![api_server.ip()],
        max_credential_lifetime: crate::plane::CREDENTIAL_LIFETIME,
        ..apiserver::Options::default()
    };
    for name in names {
        match name.parse() {
            Ok(ip) => options.serving_addresses.push(ip),
            Err(_) => options.serving_names.push(name.clone()),
        }
    }
    let registry_options = apiserver::registry::Options::default();
    let service_network = registry_options.service_network;
    // The objects that a new cluster starts with, such as the namespace `default` and the standard roles.
    let base_objects = |ca_pem: &str| {
        base::objects(&base::BaseParams {
            root_ca_pem: ca_pem.to_owned(),
            kubernetes_ip: KUBERNETES_SERVICE_IP,
            dns_ip: DNS_SERVICE_IP,
            api_server,
            service_network,
        })
    };
    let builder = ServerBuilder::open(store, builtin::definitions(), base_objects, options, registry_options).await;
    Ok(builder.map_err(Error::internal)?.build())
}

/// Registers the kinds, and checks that the controllers can list theirs. Their informers would retry forever.
async fn prepare_kinds(plane: &ControlPlane, registrations: &[Registration], watched: &[ApiKind]) -> Result<(), Error> {
    let client = plane.client();
    registration::register(&client, registrations).await?;
    for registration in registrations {
        plane.wait_for_crd(&registration.name).await?;
    }
    for kind in watched {
        match client.get_json::<IgnoredAny>(&format!("{}?limit=1", kind.path(""))).await {
            Ok(_) => {}
            Err(error) if error.is_not_found() => return Err(Error::UnknownKind(Box::new(kind.clone()))),
            Err(error) => return Err(Error::internal(error)),
        }
    }
    Ok(())
}

/// Replaces an unspecified listen address with the loopback address.
fn connect_address(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    }
}

fn url(address: SocketAddr, server_name: Option<&String>) -> String {
    match server_name.map(|name| (name, name.parse())) {
        None => format!("https://{}", connect_address(address)),
        Some((_, Ok(ip))) => format!("https://{}", SocketAddr::new(ip, address.port())),
        Some((name, Err(_))) => format!("https://{name}:{}", address.port()),
    }
}
