//! The driver for DigitalOcean.
//!
//! A tag is an object that outlives its droplets, so only the server's ID is one. The machine's ID is in the name.

use super::http::{Api, Page, Refusal};
use super::ssh_key::{self, SshKey};
use super::{DriverOptions, FIREWALL_NAME};
use crate::{Cloud, Error, ErrorKind, Quota, Vm, VmSpec, VmState};
use async_trait::async_trait;
use compute_api::pricing::{Offering, Price, to_micros};
use compute_api::{Architecture, Secret};
use node_api::size::NodeSize;
use serde::Deserialize;
use serde_json::{Value, json};

const ORIGIN: &str = "https://api.digitalocean.com";
const DEFAULT_IMAGE: &str = "debian-13-x64";
/// The tag by which the firewall selects the nodes.
const NODE_TAG: &str = "socialweb-computer-node";
const SERVER_TAG_PREFIX: &str = "socialweb-computer-server:";
/// A droplet is billed by the second, but for at least a minute and a cent.
const MIN_BILLED_SECONDS: u64 = 60;
const MIN_BILLED_MICROS: u64 = 10_000;

pub(super) struct DigitalOcean {
    api: Api,
    region: String,
    image: String,
    /// Firewalls may have the same name, so concurrent calls would each create one.
    firewall_lock: tokio::sync::Mutex<()>,
    ssh_key: SshKey,
}

impl DigitalOcean {
    pub(super) fn new(options: &DriverOptions, token: Secret) -> Result<Self, String> {
        Ok(Self {
            api: Api::new(options.endpoint.as_ref(), ORIGIN, token, parse_refusal)?,
            region: options.region.clone().unwrap_or_default(),
            image: options.image.clone().unwrap_or_else(|| DEFAULT_IMAGE.to_owned()),
            firewall_lock: tokio::sync::Mutex::default(),
            ssh_key: SshKey::default(),
        })
    }

    /// Creates the nodes' firewall, unless one selects them. A droplet admits what any of its firewalls admits.
    async fn ensure_firewall(&self) -> Result<(), Error> {
        let _lock = self.firewall_lock.lock().await;
        let mut firewalls = self.api.list::<Firewalls>("/v2/firewalls?per_page=200").await?;
        firewalls.retain(|firewall| firewall.tags.iter().flatten().any(|tag| tag == NODE_TAG));
        if let Some(open) = firewalls.iter().find(|firewall| firewall.inbound_rules.iter().flatten().next().is_some()) {
            let message = format!("the firewall {} has inbound rules; remove them", open.name);
            return Err(Error::new(ErrorKind::Rejected, message));
        }
        if !firewalls.is_empty() {
            return Ok(());
        }
        self.api.post::<Value>("/v2/tags", &json!({"name": NODE_TAG})).await?;
        let everywhere = json!({"addresses": ["0.0.0.0/0", "::/0"]});
        let outbound_rules = ["tcp", "udp", "icmp"]
            .map(|protocol| json!({"protocol": protocol, "ports": "0", "destinations": everywhere}));
        let firewall = json!({"name": FIREWALL_NAME, "tags": [NODE_TAG], "outbound_rules": outbound_rules});
        self.api.post::<Value>("/v2/firewalls", &firewall).await.map(drop)
    }

    async fn find_or_register_ssh_key(&self) -> Result<u64, Error> {
        let keys = self.api.list::<SshKeys>("/v2/account/keys?per_page=200").await?;
        if let Some(key) = keys.iter().find(|key| key.name == ssh_key::NAME) {
            return Ok(key.id);
        }
        let body = json!({"name": ssh_key::NAME, "public_key": ssh_key::generate_public_key()?});
        Ok(self.api.post::<ssh_key::Created>("/v2/account/keys", &body).await?.ssh_key.id)
    }

    /// Returns `None` if the region does not sell the size, or if it has a GPU.
    fn offering(&self, size: &Size) -> Option<Offering> {
        if !size.regions.contains(&self.region) || !size.gpu_info.is_null() {
            return None;
        }
        let micros = to_micros(size.price_hourly)?;
        let minimum_seconds = (MIN_BILLED_MICROS * 3600).checked_div(micros)?.max(MIN_BILLED_SECONDS);
        let price = Price::new(micros, "USD", u32::try_from(minimum_seconds).ok()?, 1);
        let node_size = NodeSize { cpus: size.vcpus, memory_mib: size.memory, disk_mib: size.disk.checked_mul(1024)? };
        let mut offering = Offering::new(&size.slug, Architecture::Amd64, node_size, price);
        offering.is_available = size.available;
        Some(offering)
    }
}

#[async_trait]
impl Cloud for DigitalOcean {
    async fn offerings(&self) -> Result<Vec<Offering>, Error> {
        let sizes = self.api.list::<Sizes>("/v2/sizes?per_page=200").await?;
        Ok(sizes.iter().filter_map(|size| self.offering(size)).collect())
    }

    async fn create(&self, spec: &VmSpec) -> Result<String, Error> {
        self.ensure_firewall().await.map_err(Error::before_create)?;
        let mut body = json!({
            "name": spec.name(),
            "size": spec.machine_type,
            "image": self.image,
            "region": self.region,
            "user_data": spec.user_data.expose(),
            "tags": [NODE_TAG, format!("{SERVER_TAG_PREFIX}{}", spec.server)],
            "with_droplet_agent": false,
        });
        if let Some(key) = self.ssh_key.id(self.find_or_register_ssh_key()).await {
            body["ssh_keys"] = json!([key]);
        }
        Ok(self.api.post::<Created>("/v2/droplets", &body).await?.droplet.id.to_string())
    }

    async fn list(&self) -> Result<Vec<Vm>, Error> {
        let droplets = self.api.list::<Droplets>(&format!("/v2/droplets?tag_name={NODE_TAG}&per_page=200")).await?;
        Ok(droplets.into_iter().filter_map(Droplet::into_vm).collect())
    }

    async fn delete(&self, id: &str) -> Result<(), Error> {
        self.api.delete("/v2/droplets", id).await
    }

    async fn quota(&self) -> Result<Option<Quota>, Error> {
        let limit = self.api.get::<AccountResponse>("/v2/account").await?.account.droplet_limit;
        let used = self.api.get::<Counted>("/v2/droplets?per_page=1").await?.meta.total;
        Ok(Some(Quota { used, limit }))
    }

    fn ssh_key_error(&self) -> Option<Error> {
        self.ssh_key.last_error()
    }
}

/// Only the text tells the causes of status 422 apart.
fn parse_refusal(body: &Value) -> Refusal {
    let field = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
    let code = field("id");
    let message = field("message");
    let text = message.to_lowercase();
    let kind = if code != "unprocessable_entity" {
        None
    } else if text.contains("droplet limit") {
        Some(ErrorKind::Quota)
    } else if text.contains("size") && (text.contains("not available") || text.contains("unavailable")) {
        Some(ErrorKind::SoldOut)
    } else {
        None
    };
    Refusal { code, message, kind }
}

fn has_next_page(links: &Value) -> bool {
    links["pages"]["next"].is_string()
}

#[derive(Deserialize)]
struct Droplets {
    droplets: Vec<Droplet>,
    #[serde(default)]
    links: Value,
}

impl Page for Droplets {
    type Item = Droplet;

    fn into_parts(self) -> (Vec<Droplet>, bool) {
        (self.droplets, has_next_page(&self.links))
    }
}

#[derive(Deserialize)]
struct Droplet {
    id: u64,
    name: String,
    status: String,
    size_slug: String,
    tags: Vec<String>,
}

impl Droplet {
    fn into_vm(self) -> Option<Vm> {
        let state = match self.status.as_str() {
            "archive" => return None,
            "active" => VmState::Running,
            "off" => VmState::Off,
            _ => VmState::Starting,
        };
        let server = self.tags.iter().find_map(|tag| tag.strip_prefix(SERVER_TAG_PREFIX))?.to_owned();
        let machine = self.name.strip_prefix(VmSpec::NAME_PREFIX).unwrap_or(&self.name).to_owned();
        Some(Vm { id: self.id.to_string(), server, machine, machine_type: self.size_slug, state })
    }
}

#[derive(Deserialize)]
struct Created {
    droplet: Identified,
}

#[derive(Deserialize)]
struct Identified {
    id: u64,
}

#[derive(Deserialize)]
struct Sizes {
    sizes: Vec<Size>,
    #[serde(default)]
    links: Value,
}

impl Page for Sizes {
    type Item = Size;

    fn into_parts(self) -> (Vec<Size>, bool) {
        (self.sizes, has_next_page(&self.links))
    }
}

#[derive(Deserialize)]
struct Size {
    slug: String,
    vcpus: u32,
    memory: u32,
    disk: u32,
    price_hourly: f64,
    regions: Vec<String>,
    available: bool,
    #[serde(default)]
    gpu_info: Value,
}

#[derive(Deserialize)]
struct Firewalls {
    firewalls: Vec<Firewall>,
    #[serde(default)]
    links: Value,
}

impl Page for Firewalls {
    type Item = Firewall;

    fn into_parts(self) -> (Vec<Firewall>, bool) {
        (self.firewalls, has_next_page(&self.links))
    }
}

#[derive(Deserialize)]
struct Firewall {
    name: String,
    tags: Option<Vec<String>>,
    inbound_rules: Option<Vec<Value>>,
}

#[derive(Deserialize)]
struct SshKeys {
    ssh_keys: Vec<ssh_key::Registered>,
    #[serde(default)]
    links: Value,
}

impl Page for SshKeys {
    type Item = ssh_key::Registered;

    fn into_parts(self) -> (Vec<ssh_key::Registered>, bool) {
        (self.ssh_keys, has_next_page(&self.links))
    }
}

#[derive(Deserialize)]
struct AccountResponse {
    account: Account,
}

#[derive(Deserialize)]
struct Account {
    droplet_limit: u64,
}

#[derive(Deserialize)]
struct Counted {
    meta: Total,
}

#[derive(Deserialize)]
struct Total {
    total: u64,
}
