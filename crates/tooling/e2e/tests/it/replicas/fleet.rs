//! Starts replicas that share a store, an encryption key and a directory of volumes, behind a load balancer.

use super::proxy::{Partition, Proxy};
use anyhow::{Context, Result};
use controller_runtime::Client;
use e2e::gateway::block_on;
use e2e::replication::{SharedFiles, api_address, wait_until_balanced};
use e2e::{Artifacts, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use replicas::{Shard, Shards};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(super) use e2e::replication::{clients_of, own_shards};

/// A client gives up on a replica after this time, because the replica may be frozen.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// For tests that do not wait for the expiry of a lease. With it, no shard moves if the test host is overloaded.
pub(super) const LONG_LEASE: &str = "--replica-lease=1m";
/// Stands in a flag for the replica's [`own_ip`], so that all replicas can listen on the same port.
pub(super) const OWN_IP: &str = "OWN_IP";

pub(crate) struct Fleet {
    pub(crate) replicas: Vec<Replica>,
    pub(super) balancer: Proxy,
    /// The flags of the last replica.
    pub(super) flags: Vec<String>,
    _shared_files: SharedFiles,
}

pub(crate) struct Replica {
    pub(crate) env: TestEnv,
    pub(super) address: SocketAddr,
    /// Separates the replica from the store.
    pub(super) partition: Arc<Partition>,
    _store_proxies: Vec<Proxy>,
}

/// A cluster.
pub(crate) struct Tenant {
    shard: Shard,
    /// Connects through the load balancer.
    pub(super) kubectl: Kubectl,
    /// One client per replica, with the same certificate.
    pub(super) clients: Vec<Client>,
}

impl Fleet {
    /// `store_url` receives the addresses of one replica's proxies for the `store_members`.
    pub(super) fn start(
        mode: Mode,
        count: usize,
        store_members: &[SocketAddr],
        store_url: impl Fn(&[SocketAddr]) -> String,
        extra_flags: &[&str],
    ) -> Result<Self> {
        Self::launched_by(mode, &[], count, store_members, store_url, extra_flags)
    }

    /// Like [`Fleet::start`], but starts each replica through a command such as `prlimit`.
    pub(crate) fn launched_by(
        mode: Mode,
        launcher: &[&str],
        count: usize,
        store_members: &[SocketAddr],
        store_url: impl Fn(&[SocketAddr]) -> String,
        extra_flags: &[&str],
    ) -> Result<Self> {
        Self::on_mounts(mode, launcher, &vec![None; count], store_members, store_url, extra_flags)
    }

    /// Like [`Fleet::launched_by`], with the directory `clusters` of each replica. The default is one local directory.
    pub(super) fn on_mounts(
        mode: Mode,
        launcher: &[&str],
        mounts: &[Option<&Path>],
        store_members: &[SocketAddr],
        store_url: impl Fn(&[SocketAddr]) -> String,
        extra_flags: &[&str],
    ) -> Result<Self> {
        let shared = SharedFiles::create()?;
        let balancer = Proxy::start(Vec::new(), Arc::default())?;
        let (mut replicas, mut flags) = (Vec::new(), Vec::new());
        for (index, mount) in mounts.iter().enumerate() {
            let partition = Arc::<Partition>::default();
            let proxies = store_members.iter().map(|member| Proxy::start(vec![*member], partition.clone()));
            let proxies = proxies.collect::<Result<Vec<_>>>()?;
            flags = vec![
                format!("--store={}", store_url(&proxies.iter().map(|proxy| proxy.address).collect::<Vec<_>>())),
                shared.key_flag(),
                format!("--control-plane-endpoint={}", balancer.address),
                "--no-prepare".to_owned(),
            ];
            flags.extend(extra_flags.iter().map(|flag| flag.replace(OWN_IP, &own_ip(index).to_string())));
            let arguments: Vec<&str> = flags.iter().map(String::as_str).collect();
            let mut env = TestEnv::without_server(Artifacts::from_environment()?, &arguments)?;
            env.set_launcher(launcher);
            env.set_mode(mode)?;
            shared.start_replica(&env, *mount)?;
            let address = api_address(&env)?;
            replicas.push(Replica { env, address, partition, _store_proxies: proxies });
        }
        balancer.set_backends(replicas.iter().map(|replica| replica.address).collect());
        Ok(Self { replicas, balancer, flags, _shared_files: shared })
    }

    /// Prepares a further replica in this process, with its own directory `clusters` and additional flags.
    pub(super) fn candidate(&self, clusters: &Path, extra_flags: &[&str]) -> Result<TestEnv> {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).chain(extra_flags.iter().copied()).collect();
        let mut env = TestEnv::without_server(Artifacts::from_environment()?, &flags)?;
        env.set_mode(Mode::InProcess)?;
        std::os::unix::fs::symlink(clusters, env.directory().join("state/clusters"))?;
        Ok(env)
    }

    /// The index of a replica other than `index`.
    pub(super) fn other(&self, index: usize) -> usize {
        (index + 1) % self.replicas.len()
    }

    /// Waits until all replicas report the same owners, and each owns its share of the shards.
    pub(crate) fn wait_until_balanced(&self) -> Result<()> {
        wait_until_balanced(&self.replicas.iter().map(|replica| &replica.env).collect::<Vec<_>>())
    }

    /// Waits until exactly one replica reports that it owns the cluster, and returns its index.
    pub(super) fn owner(&self, tenant: &Tenant) -> Result<usize> {
        let mut owners = Vec::new();
        until("an owner", WAIT_TIMEOUT, || {
            owners = (0..self.replicas.len()).filter(|index| self.replicas[*index].owns(tenant)).collect();
            Ok(owners.len() == 1)
        })?;
        Ok(owners[0])
    }

    pub(crate) fn create_cluster(&self, name: &str, flags: &[&str]) -> Result<Tenant> {
        self.wait_until_balanced()?;
        let kubectl = self.replicas[0].env.cluster(name, flags)?;
        let addresses: Vec<_> = self.replicas.iter().map(|replica| replica.address).collect();
        Ok(Tenant {
            shard: Shard::of(&kubectl.logical_cluster()?),
            clients: clients_of(&kubectl, &addresses)?,
            kubectl,
        })
    }

    pub(crate) fn teardown(self) -> Result<()> {
        self.replicas.into_iter().try_for_each(|replica| replica.env.teardown())
    }
}

impl Replica {
    /// Returns the server, and the proxies through which it reaches the store.
    pub(super) fn into_parts(self) -> (TestEnv, Vec<Proxy>) {
        (self.env, self._store_proxies)
    }

    pub(super) fn state_dir(&self) -> PathBuf {
        self.env.directory().join("state")
    }

    /// The shards that this replica reports as its own.
    pub(crate) fn shards(&self) -> Shards {
        own_shards(&self.env)
    }

    pub(super) fn owns(&self, tenant: &Tenant) -> bool {
        self.shards().contains(tenant.shard)
    }

    /// Whether `/readyz` fails because the replica has no lease.
    pub(super) fn reports_lost_store(&self) -> bool {
        let Err(error) = self.env.run(&["admin", "status"]) else { return false };
        let message = error.to_string();
        message.contains("not ready") && message.contains("cannot reach the store")
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        self::signal(&self.env, signal)
    }
}

/// A loopback address for the replica that a fleet has started at `index`.
pub(super) fn own_ip(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, 1 + u8::try_from(index).expect("a fleet is small"))
}

pub(super) fn signal(replica: &TestEnv, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(replica.pid()?.try_into()?).context("the PID is zero")?, signal)?)
}

impl Tenant {
    /// Returns whether a replica acknowledges the creation of `object` in time.
    pub(super) fn try_create(&self, replica: usize, path: &str, object: &Value) -> bool {
        block_on(with_timeout(self.clients[replica].post_json(path, object))).is_some()
    }

    pub(super) fn try_get(&self, replica: usize, path: &str) -> Option<Value> {
        block_on(with_timeout(self.clients[replica].get_json(path)))
    }

    /// Returns the flag that sends a kubectl command to one replica.
    pub(super) fn server_flag(&self, replica: &Replica) -> String {
        format!("--server=https://{}/clusters/{}", replica.address, self.clients[0].cluster_name())
    }
}

pub(super) async fn with_timeout<E>(request: impl Future<Output = Result<Value, E>>) -> Option<Value> {
    tokio::time::timeout(REQUEST_TIMEOUT, request).await.ok()?.ok()
}
