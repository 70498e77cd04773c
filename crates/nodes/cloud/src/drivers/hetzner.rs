//! The driver for Hetzner Cloud. It parses only the fields that it uses, because the API retires others.

use super::http::{Api, Page, Refusal};
use super::ssh_key::{self, SshKey};
use super::{DriverOptions, FIREWALL_NAME};
use crate::{Cloud, Error, ErrorKind, Vm, VmSpec, VmState};
use async_trait::async_trait;
use compute_api::pricing::{Offering, Price, to_micros};
use compute_api::{Architecture, Secret};
use node_api::size::NodeSize;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const ORIGIN: &str = "https://api.hetzner.cloud";
const DEFAULT_IMAGE: &str = "debian-13";
const SERVER_LABEL: &str = "socialweb.computer/server";
const MACHINE_LABEL: &str = "socialweb.computer/machine";
/// Each started hour is billed.
const BILLING_SECONDS: u32 = 3600;
/// Disk sizes are in decimal gigabytes.
const MIB_PER_GB: f64 = 1e9 / (1 << 20) as f64;

pub(super) struct Hetzner {
    api: Api,
    location: String,
    image: String,
    ssh_key: SshKey,
}

impl Hetzner {
    pub(super) fn new(options: &DriverOptions, token: Secret) -> Result<Self, String> {
        Ok(Self {
            api: Api::new(options.endpoint.as_ref(), ORIGIN, token, parse_refusal)?,
            location: options.region.clone().unwrap_or_default(),
            image: options.image.clone().unwrap_or_else(|| DEFAULT_IMAGE.to_owned()),
            ssh_key: SshKey::default(),
        })
    }

    /// Returns the ID of the nodes' firewall, and creates it if necessary.
    async fn firewall(&self) -> Result<u64, Error> {
        let path = format!("/v1/firewalls?name={FIREWALL_NAME}");
        let mut firewalls = self.api.get::<Firewalls>(&path).await?.firewalls;
        if firewalls.is_empty() {
            let created = self.api.post::<Value>("/v1/firewalls", &json!({"name": FIREWALL_NAME, "rules": []})).await;
            // A concurrent call may have created it.
            firewalls = self.api.get::<Firewalls>(&path).await?.firewalls;
            if firewalls.is_empty() {
                created?;
            }
        }
        let missing = || Error::new(ErrorKind::Unreachable, format!("the new firewall {FIREWALL_NAME} is not listed"));
        let firewall = firewalls.first().ok_or_else(missing)?;
        if firewall.rules.iter().any(|rule| rule.direction == "in") {
            let message = format!("the firewall {FIREWALL_NAME} has inbound rules; remove them");
            return Err(Error::new(ErrorKind::Rejected, message));
        }
        Ok(firewall.id)
    }

    async fn find_or_register_ssh_key(&self) -> Result<u64, Error> {
        let keys = self.api.get::<SshKeys>(&format!("/v1/ssh_keys?name={}", ssh_key::NAME)).await?.ssh_keys;
        if let Some(key) = keys.iter().find(|key| key.name == ssh_key::NAME) {
            return Ok(key.id);
        }
        let body = json!({"name": ssh_key::NAME, "public_key": ssh_key::generate_public_key()?});
        Ok(self.api.post::<ssh_key::Created>("/v1/ssh_keys", &body).await?.ssh_key.id)
    }

    fn hourly_micros(&self, prices: &[LocationPrice]) -> Option<u64> {
        let price = prices.iter().find(|price| price.location == self.location)?;
        to_micros(price.price_hourly.net.parse().ok()?)
    }

    /// Returns `None` if the location does not sell the type.
    fn offering(&self, server_type: &ServerType, currency: &str, address_micros: u64) -> Option<Offering> {
        let location = server_type.locations.iter().find(|location| location.name == self.location);
        let is_deprecated = match location {
            Some(location) => !location.deprecation.is_null(),
            None => !server_type.locations.is_empty() || !server_type.deprecation.is_null(),
        };
        if is_deprecated {
            return None;
        }
        let architecture = match server_type.architecture.as_str() {
            "x86" => Architecture::Amd64,
            "arm" => Architecture::Arm64,
            _ => return None,
        };
        let size = NodeSize {
            cpus: server_type.cores,
            memory_mib: (server_type.memory * 1024.0) as u32,
            disk_mib: (server_type.disk * MIB_PER_GB) as u32,
        };
        let micros = self.hourly_micros(&server_type.prices)? + address_micros;
        let price = Price::new(micros, currency, BILLING_SECONDS, BILLING_SECONDS);
        let mut offering = Offering::new(&server_type.name, architecture, size, price);
        offering.is_available = location.is_none_or(|location| location.available != Some(false));
        Some(offering)
    }
}

#[async_trait]
impl Cloud for Hetzner {
    async fn offerings(&self) -> Result<Vec<Offering>, Error> {
        let pricing = self.api.get::<PricingResponse>("/v1/pricing").await?.pricing;
        let address = pricing.primary_ips.iter().find(|address| address.kind == "ipv4");
        let address_micros = address.and_then(|address| self.hourly_micros(&address.prices)).unwrap_or(0);
        let types = self.api.list::<ServerTypes>("/v1/server_types?per_page=50").await?;
        Ok(types
            .iter()
            .filter_map(|server_type| self.offering(server_type, &pricing.currency, address_micros))
            .collect())
    }

    async fn create(&self, spec: &VmSpec) -> Result<String, Error> {
        let firewall = self.firewall().await.map_err(Error::before_create)?;
        let mut body = json!({
            "name": spec.name(),
            "server_type": spec.machine_type,
            "image": self.image,
            "location": self.location,
            "user_data": spec.user_data.expose(),
            "labels": {SERVER_LABEL: spec.server, MACHINE_LABEL: spec.machine},
            "firewalls": [{"firewall": firewall}],
        });
        if let Some(key) = self.ssh_key.id(self.find_or_register_ssh_key()).await {
            body["ssh_keys"] = json!([key]);
        }
        Ok(self.api.post::<Created>("/v1/servers", &body).await?.server.id.to_string())
    }

    async fn list(&self) -> Result<Vec<Vm>, Error> {
        // With a fixed order, a new server moves no other one to another page.
        let path = format!("/v1/servers?label_selector={}&sort=id&per_page=50", SERVER_LABEL.replace('/', "%2F"));
        Ok(self.api.list::<Servers>(&path).await?.into_iter().filter_map(Server::into_vm).collect())
    }

    async fn delete(&self, id: &str) -> Result<(), Error> {
        self.api.delete("/v1/servers", id).await
    }

    fn ssh_key_error(&self) -> Option<Error> {
        self.ssh_key.last_error()
    }
}

fn parse_refusal(body: &Value) -> Refusal {
    let field = |name: &str| body["error"][name].as_str().unwrap_or_default().to_owned();
    let code = field("code");
    let kind = match code.as_str() {
        "resource_unavailable" | "placement_error" => Some(ErrorKind::SoldOut),
        "resource_limit_exceeded" => Some(ErrorKind::Quota),
        // An object with this name exists, and a list will show it.
        "uniqueness_error" => Some(ErrorKind::Unknown),
        _ => None,
    };
    Refusal { code, message: field("message"), kind }
}

#[derive(Deserialize)]
struct Meta {
    pagination: Pagination,
}

#[derive(Deserialize)]
struct Pagination {
    next_page: Option<u32>,
}

#[derive(Deserialize)]
struct Servers {
    servers: Vec<Server>,
    meta: Meta,
}

impl Page for Servers {
    type Item = Server;

    fn into_parts(self) -> (Vec<Server>, bool) {
        (self.servers, self.meta.pagination.next_page.is_some())
    }
}

#[derive(Deserialize)]
struct Server {
    id: u64,
    status: String,
    labels: BTreeMap<String, String>,
    server_type: Named,
}

impl Server {
    fn into_vm(mut self) -> Option<Vm> {
        let state = match self.status.as_str() {
            "running" => VmState::Running,
            "off" | "deleting" => VmState::Off,
            _ => VmState::Starting,
        };
        let server = self.labels.remove(SERVER_LABEL)?;
        let machine = self.labels.remove(MACHINE_LABEL)?;
        Some(Vm { id: self.id.to_string(), server, machine, machine_type: self.server_type.name, state })
    }
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Created {
    server: Identified,
}

#[derive(Deserialize)]
struct Identified {
    id: u64,
}

#[derive(Deserialize)]
struct ServerTypes {
    server_types: Vec<ServerType>,
    meta: Meta,
}

impl Page for ServerTypes {
    type Item = ServerType;

    fn into_parts(self) -> (Vec<ServerType>, bool) {
        (self.server_types, self.meta.pagination.next_page.is_some())
    }
}

#[derive(Deserialize)]
struct ServerType {
    name: String,
    architecture: String,
    cores: u32,
    memory: f64,
    disk: f64,
    prices: Vec<LocationPrice>,
    #[serde(default)]
    deprecation: Value,
    #[serde(default)]
    locations: Vec<TypeLocation>,
}

#[derive(Deserialize)]
struct TypeLocation {
    name: String,
    #[serde(default)]
    deprecation: Value,
    available: Option<bool>,
}

#[derive(Deserialize)]
struct LocationPrice {
    location: String,
    price_hourly: Amount,
}

#[derive(Deserialize)]
struct Amount {
    net: String,
}

#[derive(Deserialize)]
struct PricingResponse {
    pricing: Pricing,
}

#[derive(Deserialize)]
struct Pricing {
    currency: String,
    primary_ips: Vec<AddressPrices>,
}

#[derive(Deserialize)]
struct AddressPrices {
    #[serde(rename = "type")]
    kind: String,
    prices: Vec<LocationPrice>,
}

#[derive(Deserialize)]
struct Firewalls {
    firewalls: Vec<Firewall>,
}

#[derive(Deserialize)]
struct Firewall {
    id: u64,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    direction: String,
}

#[derive(Deserialize)]
struct SshKeys {
    ssh_keys: Vec<ssh_key::Registered>,
}
