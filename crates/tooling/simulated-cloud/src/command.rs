//! The protocol of the `command` driver, for a cloud that bills by the second.

use crate::account::{Account, DISK_GB, Fault, MACHINE_LABEL, MachineType, Operation, Refusal, SERVER_LABEL, Vm};
use crate::server::{Api, Call, Reply};
use serde_json::{Value, json};

pub(crate) struct Command;

impl Api for Command {
    fn operation(&self, call: &Call<'_>) -> Option<Operation> {
        match call.path {
            ["create"] => Some(Operation::Create),
            ["list"] => Some(Operation::List),
            ["delete"] => Some(Operation::Delete),
            _ => None,
        }
    }

    fn unauthorized(&self) -> Reply {
        error("unauthorized", "the token is invalid")
    }

    fn rate_limited(&self) -> Reply {
        error("rateLimited", "too many requests")
    }

    fn serve(&self, call: &Call<'_>, account: &mut Account, fault: Option<Fault>) -> Reply {
        match call.path {
            ["offerings"] => {
                let on_sale = account.types.iter().copied().filter(|known| known.is_on_sale);
                (200, json!({"offerings": Vec::from_iter(on_sale.map(offering))}))
            }
            ["list"] => (200, json!({"vms": Vec::from_iter(account.listed().iter().map(describe))})),
            ["create"] => {
                let mut vm = Vm::labelled(call.text("server"), call.text("machine"));
                call.text("type").clone_into(&mut vm.machine_type);
                call.text("userData").clone_into(&mut vm.user_data);
                match account.create(vm, call.text("region"), fault) {
                    Ok(vm) => (200, json!({"id": vm.id.to_string()})),
                    Err(Refusal::Invalid(message)) => error("rejected", message),
                    Err(Refusal::SoldOut) => error("soldOut", "the type is unavailable here"),
                    Err(Refusal::RegionClosed) => error("soldOut", "the region is closed"),
                    Err(Refusal::Quota) => error("quota", "the account has reached its limit"),
                }
            }
            ["delete"] => {
                account.accept_deletion(call.text("id").parse().unwrap_or_default(), fault);
                (200, json!({}))
            }
            _ => error("rejected", "the operation is unknown"),
        }
    }
}

fn error(kind: &str, message: &str) -> Reply {
    (200, json!({"error": {"kind": kind, "message": message}}))
}

fn offering(machine_type: MachineType) -> Value {
    json!({
        "name": machine_type.name, "architecture": "amd64", "cpus": machine_type.cpus,
        "memoryMiB": machine_type.memory_gib << 10, "diskMiB": DISK_GB << 10, "hourlyPrice": machine_type.hourly_price,
        "currency": "USD", "minimumSeconds": 0, "incrementSeconds": 1,
    })
}

fn describe(vm: &Vm) -> Value {
    json!({
        "id": vm.id.to_string(), "server": vm.labels.get(SERVER_LABEL), "machine": vm.labels.get(MACHINE_LABEL),
        "type": vm.machine_type, "state": if vm.is_off { "off" } else { "running" },
    })
}
