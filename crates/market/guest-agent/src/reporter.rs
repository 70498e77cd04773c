//! Reports the VM's address and image to the requester, through the bidder.

use crate::files::{self, FileWatch};
use crate::{Agent, ControlPlaneError};
use http::StatusCode;
use links::Ticket;
use market_protocol::RecordType;
use market_protocol::bidder::guest::ADDRESS_PATH;
use market_protocol::records::OnNetwork;
use market_protocol::records::guest::Image;
use runtime::BoxError;
use std::{fs, io};

/// The first line of this file identifies the image that the VM booted.
const MARKER_PATH: &str = "/etc/swc-image";
/// Exists once the marker has been published, so that a restart of the agent adds no record.
const MARKER_REPORTED_PATH: &str = "/var/lib/socialweb-guest-agent/image-reported";

/// Publishes the image's marker, if it has one.
pub(crate) async fn report_image(agent: Agent) -> Result<(), BoxError> {
    if agent.path(MARKER_REPORTED_PATH).exists() {
        return Ok(());
    }
    let record = match fs::read_to_string(agent.path(MARKER_PATH)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => Image { marker: text?.lines().next().unwrap_or_default().to_owned() },
    };
    if let Err(error) = record.validate() {
        tracing::warn!(%error, "cannot report the first line of {MARKER_PATH}");
        return Ok(());
    }
    agent.control_plane().publish(&record).await?;
    // Returning an error would publish the marker again.
    if let Err(error) = files::write_with_parents(&agent.path(MARKER_REPORTED_PATH), b"") {
        tracing::warn!(%error, "cannot write {MARKER_REPORTED_PATH}");
    }
    Ok(())
}

/// Publishes the first valid address that the requester's transport writes to its file. A contract has one address.
pub(crate) async fn report_address(agent: Agent) -> Result<(), BoxError> {
    // The address makes the VM ready.
    crate::tools::wait_until_installed(&agent).await?;
    let mut file = FileWatch::new(agent.path(ADDRESS_PATH))?;
    loop {
        let content = String::from_utf8_lossy(file.next().await?);
        let address = without_ip_addresses(content.lines().next().unwrap_or_default().trim());
        let record = OnNetwork { address, kind: Some("iroh".into()), tag: None };
        if let Err(error) = record.validate() {
            tracing::warn!(%error, "{ADDRESS_PATH} must hold one line of the form iroh://TICKET");
            continue;
        }
        match agent.control_plane().publish(&record).await {
            Err(error @ ControlPlaneError::Rejected { status: StatusCode::BAD_REQUEST, .. }) => {
                tracing::warn!(%error, "cannot report the address in {ADDRESS_PATH}");
            }
            result => {
                result?;
                tracing::info!(address = record.address, "reported the VM's address");
                return Ok(());
            }
        }
    }
}

/// Publishes the URL of the tunnel `tag`.
pub(crate) async fn report_url(agent: &Agent, tag: &str, url: &str) -> Result<(), ControlPlaneError> {
    let record = OnNetwork { address: url.into(), kind: Some("https".into()), tag: Some(tag.into()) };
    agent.control_plane().publish(&record).await
}

/// Removes the IP addresses from a ticket that also names a link relay. The original `dumbpipe` prints those of the VM
/// and its host, and a report is public.
fn without_ip_addresses(address: &str) -> String {
    match address.parse::<Ticket>() {
        Ok(ticket) if ticket.relays().next().is_some() => {
            format!("iroh://{}", Ticket::new(ticket.id(), ticket.relays().cloned()))
        }
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::BASE32_NOPAD;

    #[test]
    fn a_report_holds_no_ip_address() {
        let (id, relay) = (links::SecretKey::from_bytes(&[7; 32]).public(), "https://relay.test/");
        // The format's version, the key, and two addresses: a relay's URL, and 192.0.2.7 with port 22.
        let (relay_header, ip_address) = ([2, 0, relay.len() as u8], [1, 0, 192, 0, 2, 7, 22]);
        let bytes = [&[0][..], id.as_bytes(), &relay_header, relay.as_bytes(), &ip_address].concat();
        let full = format!("iroh://endpoint{}", BASE32_NOPAD.encode(&bytes).to_lowercase());
        assert!(format!("{:?}", full.parse::<Ticket>().unwrap()).contains("192.0.2.7:22"));
        assert_eq!(without_ip_addresses(&full), format!("iroh://{}", Ticket::new(id, [relay.parse().unwrap()])));
    }
}
