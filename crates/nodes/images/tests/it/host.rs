//! `TestHost`, a fixture that runs the host's image service in a temporary directory. Its methods send the requests
//! that a node of the given cluster would send: to pull an image into the cache, or to attach it as a disk.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_values::status::ApiError;
use async_trait::async_trait;
use compute_api::image_keeper::ImageKeeper;
use compute_api::{Architecture, CallingNode, DiskAccess, DiskAttacher, DiskError, MachineId, NodeService};
use image_registry::PullScope;
use images::{AccountRegistries, CacheLimits, ImageService, Listed, Options, PodImages, Store};
use node_api::disk::DiskAddress;
use oci::RegistryAuth;
use oci::protocol::{Attached, Image, Pull, PullStatus, Request};

use crate::registry::Registry;

/// Stands in for QEMU. Attaching a file only takes the shared lock that protects it from eviction.
#[derive(Default)]
struct FakeDiskAttacher(Mutex<BTreeMap<(MachineId, PathBuf), File>>);

#[async_trait]
impl DiskAttacher for FakeDiskAttacher {
    async fn attach(&self, machine: &MachineId, path: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let file = File::open(path).unwrap();
        assert_eq!((access, file.metadata().unwrap().len() % 4096), (DiskAccess::ReadOnly, 0));
        file.lock_shared().unwrap();
        self.0.lock().insert((machine.clone(), path.to_owned()), file);
        Ok(DiskAddress::Scsi { target: 0, serial: String::new() })
    }

    async fn detach(&self, machine: &MachineId, path: &Path) -> Result<(), DiskError> {
        if let Some(file) = self.0.lock().remove(&(machine.clone(), path.to_owned())) {
            file.unlock().unwrap();
        }
        Ok(())
    }
}

struct FixedPodImages(Vec<String>);

#[async_trait]
impl PodImages for FixedPodImages {
    async fn on_node(&self, _node: &CallingNode) -> Result<Vec<String>, ApiError> {
        Ok(self.0.clone())
    }

    /// The nodes of a cluster that is named after an architecture have that architecture.
    async fn architecture(&self, node: &CallingNode) -> Result<Architecture, ApiError> {
        Ok(node.cluster.parse().unwrap_or(Architecture::NATIVE))
    }

    /// A cluster whose name starts with `ci-` is a test cluster.
    async fn pull_scope(&self, node: &CallingNode) -> Result<PullScope, ApiError> {
        Ok(if node.cluster.starts_with("ci-") { PullScope::below("loaded/") } else { PullScope::all() })
    }
}

pub(crate) struct TestHost {
    pub(crate) store: Store,
    pub(crate) warnings: Mutex<Vec<String>>,
    service: ImageService,
    options: Options,
    directory: tempfile::TempDir,
}

impl TestHost {
    /// Creates a host that may pull from these loopback registries over plain HTTP.
    pub(crate) fn new(registries: &[&Registry]) -> Self {
        let mut options = Options::default();
        options.registries.insecure_registries = registries.iter().map(|registry| registry.address.clone()).collect();
        options.registries.retry_delay = Duration::from_millis(10);
        options.registries.retries = 2;
        Self::open(tempfile::tempdir().unwrap(), options, CacheLimits::default())
    }

    /// Reopens the service on the same directory. `configure` edits the current options and the default cache limits.
    pub(crate) fn restart(mut self, configure: impl FnOnce(&mut Options, &mut CacheLimits)) -> Self {
        let mut limits = CacheLimits::default();
        configure(&mut self.options, &mut limits);
        Self::open(self.directory, self.options, limits)
    }

    /// Gives every node Pods with these images, and restricts it to them.
    pub(crate) fn with_pods(self, images: &[&str]) -> Self {
        let images = FixedPodImages(images.iter().map(|image| (*image).to_owned()).collect());
        Self { service: self.service.restricted_to(Arc::new(images)), ..self }
    }

    pub(crate) fn with_shared_pulls(self, shared: images::SharedPulls) -> Self {
        Self { service: self.service.with_shared_pulls(shared), ..self }
    }

    pub(crate) fn with_account_registries(self, registries: AccountRegistries) -> Self {
        Self { service: self.service.with_account_registries(registries), ..self }
    }

    pub(crate) fn with_overflow(self, overflow: images::Overflow) -> Self {
        Self { service: self.service.with_overflow(overflow), ..self }
    }

    pub(crate) fn with_other_hosts(self, other_hosts: Arc<dyn images::OtherHosts>) -> Self {
        Self { service: self.service.with_other_hosts(other_hosts), ..self }
    }

    pub(crate) fn service(&self) -> &ImageService {
        &self.service
    }

    fn open(directory: tempfile::TempDir, options: Options, limits: CacheLimits) -> Self {
        let store = Store::open(&directory.path().join("images"), limits).unwrap();
        store.clean().unwrap();
        let service = ImageService::new(
            store.clone(),
            directory.path().join("clusters"),
            Arc::new(FakeDiskAttacher::default()),
            options.clone(),
        );
        Self { store, warnings: Mutex::default(), service, options, directory }
    }

    pub(crate) fn keeper(&self) -> &dyn ImageKeeper {
        &self.service
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.directory.path().join(relative)
    }

    /// The files in `cache` or `imported` whose names contain `text`.
    pub(crate) fn files(&self, subdirectory: &str, text: &str) -> Vec<PathBuf> {
        let entries = self.path("images/v1").join(subdirectory).read_dir().unwrap().map(Result::unwrap);
        entries.filter(|entry| entry.file_name().to_string_lossy().contains(text)).map(|entry| entry.path()).collect()
    }

    pub(crate) fn image_names(&self) -> Vec<String> {
        self.store.list().unwrap().into_iter().map(|image| image.name).collect()
    }

    pub(crate) fn import(&self, archive: &[u8]) -> Result<Vec<Listed>, String> {
        let file = tempfile::NamedTempFile::new_in(self.path("")).unwrap().keep().unwrap().1;
        std::fs::write(&file, archive).unwrap();
        self.store.import(&file, None).map_err(|error| runtime::error_chain(&error))
    }

    pub(crate) async fn call<T: serde::de::DeserializeOwned>(
        &self,
        cluster: &str,
        request: &impl serde::Serialize,
    ) -> Result<T, String> {
        let node = CallingNode { cluster: cluster.into(), name: "node".into(), machine: MachineId(cluster.into()) };
        let response = self.service.call(&node, serde_json::to_vec(request).unwrap().into()).await;
        Ok(serde_json::from_slice(&response.map_err(|error| error.to_string())?).unwrap())
    }

    pub(crate) async fn attach(&self, cluster: &str, name: &str) -> Option<Image> {
        self.call::<Option<Attached>>(cluster, &Request::Attach(name.into()))
            .await
            .unwrap()
            .map(|attached| attached.image)
    }

    /// Pulls an image and returns its `name@digest`. If the host tells the node to pull directly, the error starts with
    /// `direct: `.
    pub(crate) async fn pull(&self, cluster: &str, name: &str, tokens: &[&str]) -> Result<String, String> {
        let mut request = Request::Pull(pull_parameters(name, tokens));
        loop {
            match self.call(cluster, &request).await? {
                PullStatus::Pending(warning) => self.warnings.lock().extend(warning),
                PullStatus::Pulled(name) => return Ok(name),
                PullStatus::Failed(message) => return Err(message),
                PullStatus::Direct(direct) => return Err(format!("direct: {}", direct.reason.unwrap_or_default())),
            }
            request = Request::Poll(pull_parameters(name, tokens));
        }
    }
}

pub(crate) fn pull_parameters(name: &str, tokens: &[&str]) -> Pull {
    let credentials = tokens.iter().map(|token| RegistryAuth::Bearer((*token).into())).collect();
    Pull { reference: name.into(), credentials, in_cluster: false }
}

#[track_caller]
pub(crate) fn assert_fails(result: Result<impl std::fmt::Debug, String>, text: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(text)), "expected {text:?}, got {result:?}");
}
