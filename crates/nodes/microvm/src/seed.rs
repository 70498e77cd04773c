//! Builds the two drives that configure a machine: the seed image, which holds the boot configuration in cloud-init's
//! NoCloud layout, and the join drive, which holds the single-use token with which the node joins its cluster.

#[cfg(test)]
mod tests;

use crate::iso9660::{self, File};
use crate::{Error, HostOptions, network};
use compute_api::NodeRequest;
use ipnet::Ipv4Net;
use node_api::rented::GUEST_USER_DATA_HEADER;
use node_api::{BootConfig, GuestBoot, JoinSecret, USER_DATA_HEADER, join_drive};
use ring::rand::{SecureRandom, SystemRandom};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddrV4;

/// The host's loopback as a guest reaches it.
const HOST_FROM_GUEST: &str = "10.0.2.2";

/// The agent's limit on the size of the boot configuration.
const MAX_CONFIG_BYTES: usize = 256 * 1024;

/// The fixed size of the seed image, which fits the largest boot configuration.
pub(crate) const IMAGE_BYTES: usize = MAX_CONFIG_BYTES + 64 * 1024;

/// A machine's seed image, and the network settings that follow from its boot configuration.
pub(crate) struct Seed {
    pub image: Vec<u8>,
    /// The TCP endpoints that the egress filter must allow.
    pub required_endpoints: Vec<SocketAddrV4>,
    /// Machines with the same network name share an Ethernet segment.
    pub network_name: String,
}

impl Seed {
    /// Builds the seed from a request that contains a [`BootConfig`] or, for a VM that is rented out, a [`GuestBoot`].
    pub(crate) fn build(request: &NodeRequest, options: &HostOptions) -> Result<Self, Error> {
        if is_rented(request)? {
            return Self::for_rented_vm(request, &parse_config(request)?);
        }
        let config = boot_config(request, options)?;
        Ok(Self {
            image: build_image(request, USER_DATA_HEADER, &config)?,
            required_endpoints: network::required_endpoints(&config),
            network_name: request.cluster.clone(),
        })
    }

    /// The tenant controls `guest.link`, so the egress filter makes exceptions only for the URLs that this host's
    /// operator has configured, and the VM shares no network.
    fn for_rented_vm(request: &NodeRequest, guest: &GuestBoot) -> Result<Self, Error> {
        let operator_urls = std::iter::once(&guest.control_plane).chain(&guest.relays);
        Ok(Self {
            image: build_image(request, GUEST_USER_DATA_HEADER, guest)?,
            required_endpoints: operator_urls.flat_map(|url| network::url_endpoints(url)).collect(),
            network_name: format!("rented/{}", request.id),
        })
    }
}

/// Returns the Pod range of a local node, and `None` for a VM that is rented out.
pub(crate) fn pod_cidr(request: &NodeRequest) -> Result<Option<Ipv4Net>, Error> {
    if is_rented(request)? {
        return Ok(None);
    }
    let text = parse_config::<BootConfig>(request)?.pod_cidr;
    text.parse().map(Some).map_err(|_| Error::Request(format!("the Pod range {text:?} is not an IPv4 network")))
}

/// Only a `GuestBoot` has the field `link`, which tells the VM how to reach the renting tenant's server.
fn is_rented(request: &NodeRequest) -> Result<bool, Error> {
    Ok(parse_config::<serde_json::Value>(request)?.get("link").is_some())
}

fn parse_config<T: DeserializeOwned>(request: &NodeRequest) -> Result<T, Error> {
    serde_json::from_str(&request.boot_config)
        .map_err(|error| Error::Request(format!("the boot configuration cannot be read: {error}")))
}

/// Parses the request's boot configuration and adds the host's registry settings.
fn boot_config(request: &NodeRequest, options: &HostOptions) -> Result<BootConfig, Error> {
    let mut config: BootConfig = parse_config(request)?;
    for registry in &options.insecure_registries {
        push_if_absent(&mut config.insecure_registries, registry);
        let Some((host, port)) = registry.rsplit_once(':') else { continue };
        if matches!(host, "localhost" | "127.0.0.1" | "[::1]") {
            let guest_address = format!("{HOST_FROM_GUEST}:{port}");
            push_if_absent(&mut config.insecure_registries, &guest_address);
            config.registry_mirrors.entry(registry.clone()).or_insert(guest_address);
        }
    }
    Ok(config)
}

fn push_if_absent(list: &mut Vec<String>, item: &str) {
    if !list.iter().any(|other| other == item) {
        list.push(item.to_owned());
    }
}

/// Builds the seed image, padded to [`IMAGE_BYTES`].
fn build_image(request: &NodeRequest, header: &str, config: &impl Serialize) -> Result<Vec<u8>, Error> {
    let json = serde_json::to_string(config)
        .map_err(|error| Error::Request(format!("the boot configuration cannot be written: {error}")))?;
    let user_data = format!("{header}\n{json}");
    if user_data.len() > MAX_CONFIG_BYTES {
        return Err(Error::Request(format!("the boot configuration is over {MAX_CONFIG_BYTES} bytes")));
    }
    // The MTU is in the metadata, because an agent rejects unknown fields in the user data.
    let (id, name, mtu) = (&request.id, &request.node_name, network::CLUSTER_MTU);
    let meta_data = format!("instance-id: {id}\nlocal-hostname: {name}\ncluster-mtu: {mtu}\n");
    let files = [
        File { name: "user-data", content: user_data.as_bytes() },
        File { name: "meta-data", content: meta_data.as_bytes() },
    ];
    let image = iso9660::build_image("cidata", &files).filter(|image| image.len() <= IMAGE_BYTES);
    let mut image = image.ok_or_else(|| Error::Request("the seed image is too large".to_owned()))?;
    image.resize(IMAGE_BYTES, 0);
    Ok(image)
}

/// Builds the join drive. Errors never contain the secret.
pub(crate) fn build_join_drive(request: &NodeRequest) -> Result<Vec<u8>, Error> {
    let invalid = || Error::Request("the join secret is malformed".to_owned());
    let secret: JoinSecret = serde_json::from_str(request.join_secret.expose()).map_err(|_| invalid())?;
    join_drive::write(&generate_entropy()?, &secret).map_err(|_| invalid())
}

/// Generates the seed of a guest's random number generator.
pub(crate) fn generate_entropy() -> Result<[u8; join_drive::ENTROPY], Error> {
    let mut entropy = [0; join_drive::ENTROPY];
    SystemRandom::new()
        .fill(&mut entropy)
        .map_err(|_| Error::Request("the random number generator failed".to_owned()))?;
    Ok(entropy)
}
