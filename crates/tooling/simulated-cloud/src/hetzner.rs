//! The calls of Hetzner Cloud's API that the driver uses.

use crate::REGION;
use crate::account::{Account, DISK_GB, Fault, Firewall, MachineType, Operation, Refusal, TYPES, Vm};
use crate::server::{Api, Call, Page, Reply};
use serde_json::{Value, json};

const MAX_USER_DATA_BYTES: usize = 32 << 10;
const ADDRESS_HOURLY_PRICE: f64 = 0.25;

pub(crate) struct Hetzner;

impl Api for Hetzner {
    fn operation(&self, call: &Call<'_>) -> Option<Operation> {
        match (call.method, call.path) {
            ("POST", ["servers"]) => Some(Operation::Create),
            ("GET", ["servers"]) => Some(Operation::List),
            ("DELETE", ["servers", _]) => Some(Operation::Delete),
            _ => None,
        }
    }

    fn unauthorized(&self) -> Reply {
        error(401, "unauthorized", "the token is invalid")
    }

    fn rate_limited(&self) -> Reply {
        error(429, "rate_limit_exceeded", "too many requests")
    }

    fn serve(&self, call: &Call<'_>, account: &mut Account, fault: Option<Fault>) -> Reply {
        match (call.method, call.path) {
            ("GET", ["pricing"]) => {
                let addresses = [json!({"type": "ipv4", "prices": prices(ADDRESS_HOURLY_PRICE, &account.regions)})];
                (200, json!({"pricing": {"currency": "EUR", "vat_rate": "19.00", "primary_ips": addresses}}))
            }
            ("GET", ["server_types"]) => {
                // The region has a cheaper type that is retired.
                let mut retired =
                    server_type(&MachineType { name: "retired", hourly_price: 0.1, ..TYPES[0] }, &[REGION]);
                let time = "2020-01-01T00:00:00Z";
                retired["locations"][0]["deprecation"] = json!({"announced": time, "unavailable_after": time});
                let types = account.types.iter().map(|known| server_type(known, &account.regions));
                list("server_types", &call.page(types.chain([retired])))
            }
            (_, ["ssh_keys"]) if !account.has_ssh_key_scope => error(403, "forbidden", "the token lacks a permission"),
            ("GET", ["ssh_keys"]) => {
                let has_name = |found: &Value| call.query.get("name").is_none_or(|name| found["name"] == **name);
                list("ssh_keys", &call.page(account.listed_ssh_keys().into_iter().filter(has_name)))
            }
            ("POST", ["ssh_keys"]) => match account.register_ssh_key(call.text("name"), call.text("public_key")) {
                Some(id) => (201, json!({"ssh_key": {"id": id, "name": call.text("name")}})),
                None => error(422, "invalid_input", "the public key is invalid"),
            },
            ("GET", ["firewalls"]) => {
                let has_name = |found: &Value| call.query.get("name").is_none_or(|name| found["name"] == **name);
                list("firewalls", &call.page(account.firewalls.iter().enumerate().map(firewall).filter(has_name)))
            }
            ("POST", ["firewalls"]) => create_firewall(call, account),
            ("GET", ["servers"]) => {
                let selector = call.query.get("label_selector");
                let mut vms = account.listed();
                vms.retain(|vm| selector.is_none_or(|key| vm.labels.contains_key(key)));
                list("servers", &call.page(vms.iter().map(|vm| server(vm, account))))
            }
            ("POST", ["servers"]) => create_server(call, account, fault),
            ("DELETE", ["servers", id]) if id.parse().is_ok_and(|id| account.accept_deletion(id, fault)) => {
                (200, json!({"action": action("delete_server")}))
            }
            _ => error(404, "not_found", "it does not exist"),
        }
    }
}

fn create_firewall(call: &Call<'_>, account: &mut Account) -> Reply {
    let name = call.text("name");
    if account.firewalls.iter().any(|firewall| firewall.name == name) {
        return error(409, "uniqueness_error", "the name is in use");
    }
    let has_inbound_rule = call.body["rules"].as_array().into_iter().flatten().any(|rule| rule["direction"] == "in");
    account.firewalls.push(Firewall { name: name.to_owned(), tags: Vec::new(), has_inbound_rule });
    let created = account.firewalls.iter().enumerate().map(firewall).next_back();
    (201, json!({"firewall": created, "actions": []}))
}

fn create_server(call: &Call<'_>, account: &mut Account, fault: Option<Fault>) -> Reply {
    // A request can name a type by its ID.
    let by_id = account.types.iter().find(|known| call.body["server_type"] == known.cpus);
    let type_name = by_id.map_or(call.text("server_type"), |known| known.name);
    let mut vm = Vm::new(call.text("name"), type_name, call.text("user_data"));
    let is_host_name = vm.name.len() <= 63 && vm.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_host_name || vm.user_data.len() > MAX_USER_DATA_BYTES || !call.text("image").starts_with("debian-") {
        return error(422, "invalid_input", "the name, the image or the user data is invalid");
    }
    if account.vms().iter().any(|other| other.name == vm.name) {
        return error(409, "uniqueness_error", "the name is in use");
    }
    vm.labels = serde_json::from_value(call.body["labels"].clone()).unwrap_or_default();
    let firewall_id = call.body["firewalls"][0]["firewall"].as_u64().and_then(|id| usize::try_from(id).ok());
    let applied = firewall_id.and_then(|id| account.firewalls.get(id.checked_sub(1)?));
    vm.is_firewalled = applied.is_some_and(|firewall| !firewall.has_inbound_rule);
    vm.has_ssh_key = account.has_ssh_key(&call.body["ssh_keys"][0]);
    match account.create(vm, call.text("location"), fault) {
        Ok(vm) => {
            let action = action("create_server");
            let password = (!vm.has_ssh_key).then_some("root-password");
            let server = server(&vm, account);
            (201, json!({"server": server, "action": action, "next_actions": [], "root_password": password}))
        }
        Err(Refusal::Invalid(message)) => error(422, "invalid_input", message),
        Err(Refusal::SoldOut) => error(412, "resource_unavailable", "the type is unavailable here"),
        Err(Refusal::RegionClosed) => error(412, "resource_unavailable", "the location is disabled"),
        Err(Refusal::Quota) => error(403, "resource_limit_exceeded", "the project has reached its limit"),
    }
}

fn error(status: u16, code: &str, message: &str) -> Reply {
    (status, json!({"error": {"code": code, "message": message, "details": null}}))
}

fn list(field: &str, page: &Page) -> Reply {
    let pagination = json!({
        "page": page.number, "per_page": page.size, "next_page": page.next_number(),
        "previous_page": (page.number > 1).then(|| page.number - 1),
        "last_page": page.total.div_ceil(page.size).max(1), "total_entries": page.total,
    });
    (200, json!({field: page.items, "meta": {"pagination": pagination}}))
}

fn prices(hourly: f64, regions: &[&str]) -> Value {
    let amount = |net: f64| json!({"net": format!("{net:.10}"), "gross": format!("{:.10}", net * 1.19)});
    let price = |region: &&str| json!({"location": region, "price_hourly": amount(hourly), "price_monthly": amount(hourly * 625.0)});
    regions.iter().map(price).collect()
}

fn server_type(machine_type: &MachineType, regions: &[&str]) -> Value {
    let available = machine_type.is_on_sale;
    let locations = Vec::from_iter(regions.iter().zip(1_u32..).map(
        |(name, id)| json!({"id": id, "name": name, "available": available, "recommended": true, "deprecation": null}),
    ));
    json!({
        "id": machine_type.cpus, "name": machine_type.name, "architecture": "x86", "cores": machine_type.cpus,
        "memory": f64::from(machine_type.memory_gib), "disk": DISK_GB,
        "prices": prices(machine_type.hourly_price, regions), "locations": locations,
    })
}

fn firewall((index, firewall): (usize, &Firewall)) -> Value {
    let inbound_rule = json!({"direction": "in", "protocol": "tcp", "port": "22", "source_ips": ["0.0.0.0/0"]});
    let rules = Vec::from_iter(firewall.has_inbound_rule.then_some(inbound_rule));
    json!({"id": index + 1, "name": firewall.name, "rules": rules, "applied_to": [], "labels": {}})
}

fn server(vm: &Vm, account: &Account) -> Value {
    let machine_type = account.types.iter().find(|known| known.name == vm.machine_type);
    let machine_type = machine_type.map(|known| server_type(known, &account.regions));
    json!({
        "id": vm.id, "name": vm.name, "status": if vm.is_off { "off" } else { "running" }, "labels": vm.labels,
        "server_type": machine_type, "location": {"id": 1, "name": REGION},
    })
}

fn action(command: &str) -> Value {
    json!({
        "id": 1, "command": command, "status": "running", "progress": 0, "started": jiff::Timestamp::now().to_string(),
        "finished": null, "resources": [], "error": null,
    })
}
