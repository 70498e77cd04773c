//! The calls of DigitalOcean's API that the driver uses.

use crate::account::{Account, DISK_GB, Fault, Firewall, MachineType, Operation, Refusal, Vm};
use crate::server::{Api, Call, Page, Reply};
use serde_json::{Value, json};

const MAX_USER_DATA_BYTES: usize = 64 << 10;
/// Some images are refused without an SSH key. Here, their names have this suffix.
const KEYS_ONLY_SUFFIX: &str = "-keys-only";

pub(crate) struct DigitalOcean;

impl Api for DigitalOcean {
    fn operation(&self, call: &Call<'_>) -> Option<Operation> {
        match (call.method, call.path) {
            ("POST", ["droplets"]) => Some(Operation::Create),
            ("GET", ["droplets"]) => Some(Operation::List),
            ("DELETE", ["droplets", _]) => Some(Operation::Delete),
            _ => None,
        }
    }

    fn unauthorized(&self) -> Reply {
        error(401, "unauthorized", "The token is invalid.")
    }

    fn rate_limited(&self) -> Reply {
        error(429, "too_many_requests", "Too many requests.")
    }

    fn serve(&self, call: &Call<'_>, account: &mut Account, fault: Option<Fault>) -> Reply {
        match (call.method, call.path) {
            ("GET", ["account"]) => (200, json!({"account": {"droplet_limit": account.quota, "status": "active"}})),
            ("GET", ["sizes"]) => {
                list("sizes", &call.page(account.types.iter().map(|known| size(known, &account.regions))))
            }
            (_, ["account", "keys"]) if !account.has_ssh_key_scope => {
                error(403, "forbidden", "The token lacks a scope.")
            }
            ("GET", ["account", "keys"]) => list("ssh_keys", &call.page(account.listed_ssh_keys().into_iter())),
            ("POST", ["account", "keys"]) => match account.register_ssh_key(call.text("name"), call.text("public_key"))
            {
                Some(id) => (201, json!({"ssh_key": {"id": id, "name": call.text("name")}})),
                None => unprocessable("The public key is invalid."),
            },
            ("POST", ["tags"]) => {
                account.tags.push(call.text("name").to_owned());
                (201, json!({"tag": {"name": call.text("name")}}))
            }
            ("GET", ["firewalls"]) => list("firewalls", &call.page(account.firewalls.iter().map(firewall))),
            ("POST", ["firewalls"]) => create_firewall(call, account),
            ("GET", ["droplets"]) => {
                let tag = call.query.get("tag_name");
                let mut vms = account.listed();
                vms.retain(|vm| tag.is_none_or(|tag| vm.tags.contains(tag)));
                list("droplets", &call.page(vms.iter().map(droplet)))
            }
            ("POST", ["droplets"]) => create_droplet(call, account, fault),
            ("DELETE", ["droplets", id]) if id.parse().is_ok_and(|id| account.accept_deletion(id, fault)) => {
                (204, Value::Null)
            }
            _ => error(404, "not_found", "It does not exist."),
        }
    }
}

fn create_firewall(call: &Call<'_>, account: &mut Account) -> Reply {
    let tags = call.texts("tags");
    if !tags.iter().all(|tag| account.tags.contains(tag)) {
        return unprocessable("A tag does not exist.");
    }
    let has_inbound_rule = !call.body["inbound_rules"][0].is_null();
    let created = Firewall { name: call.text("name").to_owned(), tags, has_inbound_rule };
    let reply = json!({"firewall": firewall(&created)});
    account.firewalls.push(created);
    (202, reply)
}

/// Unlike Hetzner's, these names need not be unique.
fn create_droplet(call: &Call<'_>, account: &mut Account, fault: Option<Fault>) -> Reply {
    let mut vm = Vm::new(call.text("name"), call.text("size"), call.text("user_data"));
    vm.tags = call.texts("tags");
    let is_tag = |tag: &String| tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":-_".contains(&byte));
    if !vm.tags.iter().all(is_tag)
        || vm.user_data.len() > MAX_USER_DATA_BYTES
        || !call.text("image").starts_with("debian-")
    {
        return unprocessable("A tag, the image or the user data is invalid.");
    }
    vm.has_ssh_key = account.has_ssh_key(&call.body["ssh_keys"][0]);
    if !vm.has_ssh_key && call.text("image").ends_with(KEYS_ONLY_SUFFIX) {
        return unprocessable("The image has no root password, and needs an SSH key.");
    }
    let applies = |firewall: &&Firewall| firewall.tags.iter().any(|tag| vm.tags.contains(tag));
    let applied = Vec::from_iter(account.firewalls.iter().filter(applies));
    vm.is_firewalled = !applied.is_empty() && applied.iter().all(|firewall| !firewall.has_inbound_rule);
    match account.create(vm, call.text("region"), fault) {
        Ok(vm) => (202, json!({"droplet": droplet(&vm), "links": {"actions": []}})),
        Err(Refusal::Invalid(message)) => unprocessable(message),
        Err(Refusal::SoldOut | Refusal::RegionClosed) => unprocessable("Size is not available in this region."),
        Err(Refusal::Quota) => unprocessable("This would exceed your droplet limit."),
    }
}

fn error(status: u16, id: &str, message: &str) -> Reply {
    (status, json!({"id": id, "message": message}))
}

fn unprocessable(message: &str) -> Reply {
    error(422, "unprocessable_entity", message)
}

fn list(field: &str, page: &Page) -> Reply {
    let links = match page.next_number() {
        Some(number) => json!({"pages": {"next": format!("https://api.invalid/v2/{field}?page={number}")}}),
        None => json!({}),
    };
    (200, json!({field: page.items, "links": links, "meta": {"total": page.total}}))
}

fn size(machine_type: &MachineType, regions: &[&str]) -> Value {
    json!({
        "slug": machine_type.name, "vcpus": machine_type.cpus, "memory": machine_type.memory_gib << 10, "disk": DISK_GB,
        "price_hourly": machine_type.hourly_price, "price_monthly": machine_type.hourly_price * 672.0, "transfer": 1.0,
        "regions": regions, "available": machine_type.is_on_sale, "description": "Basic",
    })
}

fn firewall(firewall: &Firewall) -> Value {
    let inbound_rule = json!({"protocol": "tcp", "ports": "22", "sources": {"addresses": ["0.0.0.0/0"]}});
    let inbound_rules = Vec::from_iter(firewall.has_inbound_rule.then_some(inbound_rule));
    json!({"name": firewall.name, "status": "succeeded", "tags": firewall.tags, "inbound_rules": inbound_rules})
}

fn droplet(vm: &Vm) -> Value {
    let status = if vm.is_off { "off" } else { "active" };
    json!({"id": vm.id, "name": vm.name, "status": status, "size_slug": vm.machine_type, "tags": vm.tags})
}
