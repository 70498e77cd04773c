//! A stand-in for another implementation's bidder, the host that rents out VMs on the compute market.
//!
//! It negotiates with this project's `bidder` crate, but boots a cloud image with the user data that the tenant has
//! published. Through cloud-init's vendor data it adds the two things that the market protocol promises a guest: a script
//! that prints identity tokens, and a service that reports the guest's address.

use super::image::{CloudImage, Vm, VmOptions};
use anyhow::{Context, Result};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apiserver::ServerBuilder;
use async_trait::async_trait;
use atproto::{Secret, Url};
use compute_api::{Accepted, MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError};
use controller_runtime::Client;
use e2e::gateway::{PASSWORD, block_on};
use e2e::market::{Account, Market};
use market_protocol::records::Resources;
use node_api::{GuestBoot, JoinSecret};
use parking_lot::{Mutex, MutexGuard};
use runtime::{Shutdown, TaskSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use tempfile::NamedTempFile;

const VM_COLLECTION: &str = "com.publicdomainrelay.temp.compute.vm";

/// `SETTINGS` is replaced with the guest's shell variables.
const VENDOR_SCRIPT: &str = r#"#!/bin/sh
set -eu
# The gateway's URL names the host's loopback interface.
echo 'connect-to = "127.0.0.1::10.0.2.2:"' > /root/.curlrc
cat > /usr/local/bin/guest-login.sh <<'END'
#!/bin/sh
set -eu
SETTINGS
key=/etc/ssh/guest_ed25519_key
call() { path=$1; shift; curl --fail --silent --show-error "$@" "$bidder/v1/$path"; }
sign() { printf %s "$1" | ssh-keygen -q -Y sign -n prove-sshd -f $key; }
auth() { step=$1; shift; call "auth/sshsig/$step" --json "$(jq -n --arg role "$role" "$@" '$ARGS.named')"; }
token() {
  challenge=$(auth challenge | jq -er .data.challenge)
  session=$(auth login --arg challenge "$challenge" --arg signature "$(sign "$challenge")" | jq -er .auth.client_token)
  name=guest-$role-$(printf %s "$1" | sha256sum | cut -c 1-16)
  call "identity/oidc/token/$name" --header "X-Vault-Token: $session" | jq -er .data.token
}
case $1 in
  bind)
    ssh-keygen -q -t ed25519 -N '' -f $key
    auth bind --arg bind_secret "$secret" --arg host_key "$(cat $key.pub)" --arg signature "$(sign "$secret")";;
  token) token "$2";;
  report)
    until [ -e /run/guest-fqdn ]; do sleep 1; done
    event=$(jq -R --arg acceptUri "$accept_uri" --arg acceptCid "$accept_cid" '{$acceptUri, $acceptCid,
      record: {"$type": "com.publicdomainrelay.temp.compute.events.vm.onNetwork", address: .}}' /run/guest-fqdn)
    call events --oauth2-bearer "$(token "api://guest-kcp?actx=$role")" --json "$event";;
esac
END
chmod 700 /usr/local/bin/guest-login.sh
/usr/local/bin/guest-login.sh bind
systemd-run --no-block --unit=guest-onnetwork --property=Restart=on-failure --property=StandardOutput=journal+console \
  /usr/local/bin/guest-login.sh report
"#;

/// A running bidder. Dropping it kills its VMs.
pub(super) struct ForeignBidder {
    pub(super) account: Account,
    pub(super) service: Arc<bidder::Bidder>,
    provider: Arc<CloudProvider>,
    _tasks: TaskSet,
}

impl ForeignBidder {
    /// Starts a bidder that trusts the market's tenant and is trusted by it. Its VMs also reach the loopback ports
    /// `other_ports`.
    pub(super) fn start(market: &Market, image: CloudImage, other_ports: &[u16]) -> Result<Self> {
        let account = market.network.account("foreign.test")?;
        account.vouch_for(&market.tenant.did)?;
        market.tenant.vouch_for(&account.did)?;
        let guest_listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let guest_port = guest_listener.local_addr()?.port();
        let relay_url: Url = market.relay.url.parse()?;
        let port = |url: &Url| url.port().context("the URL has no port");
        let provider = Arc::new(CloudProvider {
            image,
            tenant: market.tenant.clone(),
            host_ports: [&[guest_port, port(&relay_url)?, port(&market.gateway.url)?], other_ports].concat(),
            console_log: NamedTempFile::new()?,
            vms: Mutex::default(),
        });
        let resolver = market.network.local.resolver();
        let link_options = links::Options { relays: vec![relay_url.into()], ..links::Options::default() };
        let dependencies = bidder::Dependencies {
            repository: market::Repository::password(resolver.clone(), account.did.clone(), Secret::new(PASSWORD)),
            sign_in: None,
            resolver,
            endpoint: block_on(links::Endpoint::bind(links::SecretKey::generate(), link_options))?,
            guest_listener,
            client: block_on(start_api_server())?,
            vault: Arc::new(vault::Embedded::new(Arc::new(store::Memory::default()))),
            provider: provider.clone(),
            check_host: Box::new(|_| Ok(())),
            general_vms: None,
        };
        let capacity = Resources { cpus: 4, memory_mib: 4096, disk_mib: 80 << 10 };
        let mut options = bidder::Options::new(capacity, format!("http://10.0.2.2:{guest_port}"));
        options.relays.push(market.network.local.relay_url().clone());
        let mut tasks = TaskSet::new(Shutdown::new());
        let service = block_on(bidder::Bidder::start(dependencies, options, &mut tasks))?;
        market.network.wait_for_offering(&account.did)?;
        Ok(Self { account, service, provider, _tasks: tasks })
    }

    /// Returns the console output of all VMs so far.
    pub(super) fn console(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.provider.console_log)?).into_owned())
    }

    pub(super) fn vm_count(&self) -> usize {
        self.provider.vms().len()
    }
}

impl Drop for ForeignBidder {
    fn drop(&mut self) {
        self.provider.vms().clear();
    }
}

/// Starts the in-memory API server in which the bidder stores its state.
async fn start_api_server() -> Result<Client> {
    let store = Arc::new(store::Memory::default());
    let kinds = [apimachinery::builtin::definitions(), market::definitions()].concat();
    let no_initial_objects = |_: &str| Vec::new();
    let builder = ServerBuilder::open(store, kinds, no_initial_objects, Default::default(), Default::default()).await?;
    let admin = UserInfo { name: "admin".into(), groups: vec![GROUP_MASTERS.into()], ..UserInfo::default() };
    Ok(Client::new(Arc::new(builder.build().local(admin)), "root"))
}

struct CloudProvider {
    image: CloudImage,
    tenant: Account,
    host_ports: Vec<u16>,
    console_log: NamedTempFile,
    vms: Mutex<BTreeMap<MachineId, Vm>>,
}

impl CloudProvider {
    fn vms(&self) -> MutexGuard<'_, BTreeMap<MachineId, Vm>> {
        self.vms.lock()
    }

    fn boot(&self, request: &NodeRequest) -> Result<()> {
        let GuestBoot { link, control_plane, role, accept_uri, accept_cid, .. } =
            serde_json::from_str(&request.boot_config)?;
        let JoinSecret { token } = serde_json::from_str(request.join_secret.expose())?;
        let settings = format!(
            "bidder='{control_plane}' role='{role}' secret='{token}' accept_uri='{accept_uri}' accept_cid='{accept_cid}'"
        );
        let records = self.tenant.records(VM_COLLECTION)?;
        let mut published = records.iter().filter_map(|record| record["value"]["user_data"].as_str());
        let options = VmOptions {
            user_data: published.find(|text| text.contains(&link.contract)).context("the tenant has no VM record")?,
            vendor_data: &VENDOR_SCRIPT.replace("SETTINGS", &settings),
            memory_mib: request.memory_mib,
            host_ports: &self.host_ports,
        };
        let mut vms = self.vms();
        if !vms.contains_key(&request.id) {
            vms.insert(request.id.clone(), self.image.boot(&options, self.console_log.path())?);
        }
        Ok(())
    }
}

#[async_trait]
impl NodeProvider for CloudProvider {
    async fn provision(
        &self,
        request: &NodeRequest,
        options: &compute_api::ProvisionOptions,
    ) -> Result<Accepted, ProvisionError> {
        options.select_architecture(&self.architectures())?;
        let booted = tokio::task::block_in_place(|| self.boot(request));
        booted.map(|()| Accepted { expiry: None }).map_err(|error| ProvisionError::Failed(format!("{error:#}")))
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        if self.vms().get_mut(id).is_some_and(Vm::is_running) {
            MachineState::Running
        } else {
            MachineState::Lost { reason: "the VM powered off".to_owned() }
        }
    }

    async fn joined(&self, _id: &MachineId) {}

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.vms().remove(id);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        Ok(self.vms().keys().cloned().collect())
    }

    fn architectures(&self) -> Vec<compute_api::Architecture> {
        vec![compute_api::Architecture::NATIVE]
    }

    fn is_rented(&self, _: &MachineId) -> bool {
        false
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        None
    }

    fn bill(&self, _: &MachineId) -> Option<compute_api::pricing::Bill> {
        None
    }
}
