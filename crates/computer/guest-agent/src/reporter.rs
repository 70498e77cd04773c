//! Reports the address of a rented VM to its renter (the requester), through the VM's host (the bidder).

use crate::files::FileWatch;
use crate::{Agent, ControlPlaneError};
use http::StatusCode;
use market_protocol::RecordType;
use market_protocol::bidder::guest::ADDRESS_PATH;
use market_protocol::records::OnNetwork;
use runtime::BoxError;

/// Publishes the first valid address that the requester's transport writes to its file. A contract has one address.
pub(crate) async fn report_address(agent: Agent) -> Result<(), BoxError> {
    let mut file = FileWatch::new(agent.path(ADDRESS_PATH))?;
    loop {
        let content = String::from_utf8_lossy(file.next().await?);
        let address = content.lines().next().unwrap_or_default().trim().to_owned();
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
