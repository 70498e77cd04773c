//! The methods with which a user rents plain VMs from the compute market.
//!
//! This server (the gateway) publishes the requests with the OAuth session from the user's sign-in. A VM is addressed
//! by the caller's own name for it, so no method can reach another account's VM.

use super::Call;
use crate::auth::Caller;
use crate::{CliHint as _, Error, ErrorKind, Result};
use jiff::Timestamp;
use rental::{Phase, Rental, Rentals, Request, SecretFile};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

/// Covers the user data and the secrets with their JSON escapes.
pub(crate) const MAX_REQUEST_BYTES: usize = 512 << 10;
const MAX_WAIT_SECONDS: u64 = 25;

/// Selects one of the caller's VMs.
#[derive(Deserialize)]
pub(crate) struct VmName {
    name: String,
    /// Distinguishes a VM from earlier and later ones of the same name. The default is the newest.
    id: Option<String>,
}

impl Caller {
    pub(crate) fn rentals(&self) -> Result<Rentals> {
        self.gateway.options.renting.as_ref().and_then(|renting| renting.rentals()).ok_or_else(|| {
            ErrorKind::Forbidden
                .with("this gateway does not rent VMs")
                .with_cli_hint("; its operator must pass --market-relay or --market-bidder")
        })
    }

    pub(crate) fn vm(&self, VmName { name, id }: VmName) -> Result<Rental> {
        let (rentals, owner) = (self.rentals()?, &self.account.did);
        let rental = id.map_or_else(|| rentals.get(owner, &name), |id| rentals.by_id(&id));
        rental
            .filter(|rental| rental.owner == *owner && rental.name == name)
            .ok_or_else(|| ErrorKind::NotFound.with(format!("you have no VM named {name:.63}")))
    }
}

/// `requestVm`: stores a rental, and returns it without waiting for bids.
pub(crate) async fn request(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Input {
        request: Request,
        /// Parsed separately, because a parser's error can quote its input.
        #[serde(default)]
        secrets: Vec<Value>,
    }
    let rentals = caller.rentals()?;
    let Input { request, secrets } = input.parse()?;
    let secrets: Vec<SecretFile> = serde_json::from_value(secrets.into())
        .map_err(|_| Error::invalid("each secret must have the text fields path, value and optionally mode"))?;
    let owner = &caller.account.did;
    match rentals.request(owner, request, secrets).await {
        Ok(rental) => Ok(json!(rental)),
        // Unlike the limit of VMs, this one clears without an action of the caller.
        Err(error) if error.kind == rental::ErrorKind::CapacityExceeded && rentals.has_too_many_unfinished(owner) => {
            Err(ErrorKind::RateLimitExceeded.with(error))
        }
        Err(error) => Err(rental_error(error)),
    }
}

/// `getVm`. With `waitSeconds`, it waits for a change, unless the rental already has more than `afterStep` steps.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Wait {
        #[serde(default)]
        wait_seconds: u64,
        after_step: Option<usize>,
    }
    let (rentals, current) = (caller.rentals()?, caller.vm(input.parse()?)?);
    let Wait { wait_seconds, after_step } = input.parse()?;
    if wait_seconds == 0 || current.phase == Phase::Ended || after_step.is_some_and(|step| current.steps.len() > step) {
        return Ok(json!(current));
    }
    let change = rentals.wait_for(&current.id, |rental| *rental != current);
    let change = caller.gateway.shutdown.unless_triggered(change);
    let changed = tokio::time::timeout(Duration::from_secs(wait_seconds.min(MAX_WAIT_SECONDS)), change).await;
    Ok(json!(changed.ok().flatten().flatten().as_ref().unwrap_or(&current)))
}

/// `listVms`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    Ok(json!({"vms": caller.rentals()?.list(&caller.account.did)}))
}

/// `releaseVm`: stores the release, and returns the rental without waiting for the bidder.
pub(crate) async fn release(Call { caller, input }: Call) -> Result<Value> {
    let (rentals, rental) = (caller.rentals()?, caller.vm(input.parse()?)?);
    rentals.release(&rental.id).await.map_err(rental_error)?;
    Ok(json!(rentals.by_id(&rental.id).unwrap_or(rental)))
}

/// `renewVm`: replaces or removes the expiry time.
pub(crate) async fn renew(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Renewal {
        expires_at: Option<Timestamp>,
    }
    let (rentals, rental) = (caller.rentals()?, caller.vm(input.parse()?)?);
    let Renewal { expires_at } = input.parse()?;
    // A client with a wrong clock must not destroy its VM.
    if expires_at.is_some_and(|time| time <= Timestamp::now()) {
        return Err(Error::invalid("expiresAt is in the past; check this computer's clock"));
    }
    rentals.renew(&rental.id, expires_at).await.map_err(rental_error)?;
    Ok(json!(rentals.by_id(&rental.id).unwrap_or(rental)))
}

/// `startService`: stores the start of the VM's agent or nested requester.
pub(crate) async fn start_service(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Start {
        service: rental::GuestService,
    }
    let rentals = caller.rentals()?;
    let rental = caller.vm(input.parse()?)?;
    let Start { service } = input.parse()?;
    rentals.start_service(&rental.id, service).await.map_err(rental_error)?;
    Ok(json!(rentals.by_id(&rental.id).unwrap_or(rental)))
}

/// `getSshKey`: returns the private key that logs in to the VM as root.
pub(crate) async fn ssh_key(Call { caller, input }: Call) -> Result<Value> {
    let (rentals, rental) = (caller.rentals()?, caller.vm(input.parse()?)?);
    Ok(json!({"privateKey": rentals.ssh_key(&rental.id).await.map_err(rental_error)?.expose()}))
}

/// `getStunServer`: returns the server at which a client learns its public address for a WebRTC offer.
pub(crate) async fn stun_server(Call { caller, .. }: Call) -> Result<Value> {
    Ok(super::omit_nulls(json!({"stunServer": caller.rentals()?.options().stun_server})))
}

/// `connectTunnel`: sends a WebRTC offer to one of the VM's tunnels, and waits for the answer.
pub(crate) async fn connect_tunnel(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Offer {
        tag: String,
        sdp: String,
        stun_server: Option<String>,
    }
    let (gateway, rentals, rental) = (&caller.gateway, caller.rentals()?, caller.vm(input.parse()?)?);
    let Offer { tag, sdp, stun_server } = input.parse()?;
    let limit = gateway.options.limits.terminals_per_account;
    let _permit =
        caller.lease(&gateway.terminals, &caller.account.did, limit, "terminals and pending tunnel offers")?;
    let answer = gateway.shutdown.unless_triggered(rentals.connect_tunnel(&rental.id, &tag, sdp, stun_server)).await;
    let answer = answer.ok_or_else(|| ErrorKind::ClusterUnavailable.with("the gateway is shutting down; try again"))?;
    Ok(json!({"sdp": answer.map_err(rental_error)?}))
}

pub(crate) fn rental_error(error: rental::Error) -> Error {
    use rental::ErrorKind::{CapacityExceeded, Forbidden, Suspended, Unavailable};
    match error.kind {
        Forbidden | CapacityExceeded | Suspended => ErrorKind::Forbidden.with(error),
        Unavailable => ErrorKind::ClusterUnavailable.with(error),
        _ => Error::invalid(error),
    }
}
