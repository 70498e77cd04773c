//! The fields `agent`, `association` and `guestTools` of a contract.

use crate::declaration::{Association, VmSettings};
use market_protocol::guest_services::AssociationConfig;
use rental::{Agent, ErrorKind, GuestService, Rental, Request, Result, ServiceState};

/// Copies the fields to a request whose expiry time is set.
pub(crate) fn configure(vm: &VmSettings, request: &mut Request) -> Result<()> {
    request.guest_tools.clone_from(&vm.guest_tools);
    if let Some(agent) = &vm.agent {
        let command = agent.command.as_ref().ok_or_else(|| {
            invalid(
                "agent.command is required, because atirc is not built in; set it to the command that runs your agent",
            )
        })?;
        request.agent = Some(Agent::new(command, non_empty(agent.env_file.as_deref()).map(String::from)));
    }
    vm.association.iter().try_for_each(|association| associate(association, request))
}

fn associate(association: &Association, request: &mut Request) -> Result<()> {
    request.allow_renting = association.from_guest == Some(true);
    request.nested_requester = association.nested_requester.is_some();
    let subject = non_empty(association.subject.as_deref()).map(str::parse).transpose();
    request.associate = subject.map_err(|_| invalid("association.subject must be a DID"))?;
    if request.allow_renting && request.associate.is_some() {
        return Err(invalid("association.subject and association.fromGuest exclude each other; remove one"));
    }
    if request.nested_requester && !request.allow_renting {
        return Err(invalid("association.nestedRequester needs association.fromGuest"));
    }
    if let Some(path) = non_empty(association.ref_file.as_deref())
        && (!request.allow_renting || path != AssociationConfig::default().ref_file)
    {
        return Err(invalid(
            "association.refFile is not supported; remove it, and read the owner's association record",
        ));
    }
    if request.expires_at.is_none() && (request.allow_renting || request.associate.is_some()) {
        return Err(invalid(
            "association needs a time limit; set ttlSeconds in an EphemeralInfra or a ComputeContract",
        ));
    }
    Ok(())
}

/// Other implementations write an empty text for a default.
fn non_empty(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

fn invalid(message: &str) -> rental::Error {
    ErrorKind::InvalidRequest.error(message)
}

/// Removes the fields that can change while the VM runs.
pub(crate) fn without_starts(mut vm: VmSettings) -> VmSettings {
    if let Some(agent) = &mut vm.agent {
        agent.start = None;
    }
    if let Some(Association { nested_requester: Some(requester), .. }) = &mut vm.association {
        requester.start = None;
    }
    vm
}

/// Returns the services that the contract starts, and whose start the rental has not stored yet.
pub(crate) fn due_starts(vm: &VmSettings, rental: &Rental) -> Vec<GuestService> {
    let starts = [
        (GuestService::Agent, vm.agent.as_ref().and_then(|agent| agent.start)),
        (
            GuestService::NestedRequester,
            vm.association.as_ref().and_then(|field| field.nested_requester.as_ref()?.start),
        ),
    ];
    let mut due = Vec::new();
    for (service, start) in starts {
        let state = rental.services.get(&service).map(|status| status.state);
        if start == Some(true) && rental.is_active() && state == Some(ServiceState::Installed) {
            due.push(service);
        }
    }
    due
}

/// Explains why a start has not been sent, if an attempt has failed.
pub(crate) fn failure(rental: &Rental) -> Option<String> {
    let mut services = rental.services.iter();
    services.find_map(|(service, status)| Some(format!("cannot start the {service}: {}", status.error.as_ref()?)))
}
