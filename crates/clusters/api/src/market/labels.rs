//! The labels that identify a rented Node and its bidder.

use super::{BIDDER_LABEL, PROVIDER, PROVIDER_LABEL};
use crate::NodeClaim;
use std::collections::BTreeMap;

/// The step of a rental after which its winner can no longer be replaced.
const CONFIRMED_STEP: &str = "Confirmed";

/// The labels of a Node that is rented from the bidder with this DID.
pub fn rented_node_labels(bidder: &str) -> BTreeMap<String, String> {
    [(PROVIDER_LABEL.to_owned(), PROVIDER.to_owned()), (BIDDER_LABEL.to_owned(), label_value(bidder))].into()
}

/// Converts a DID of the form `did:METHOD:ID` to a valid label value.
fn label_value(did: &str) -> String {
    let id = did.splitn(3, ':').last().unwrap_or_default().replace([':', '%'], "_");
    format!("{id:.63}").trim_matches(|character: char| !character.is_ascii_alphanumeric()).to_owned()
}

impl NodeClaim {
    /// The provider and bidder labels of the claim's Node, which are empty unless the machine is remote. Returns `None`
    /// while the status does not yet show who runs the machine.
    pub fn provider_labels(&self) -> Option<BTreeMap<String, String>> {
        if self.is_for_cloud() {
            return Some([(PROVIDER_LABEL.to_owned(), crate::cloud::PROVIDER.to_owned())].into());
        }
        if let Some(rental) = &self.status.rental {
            let is_confirmed = rental.steps.iter().any(|step| step.name == CONFIRMED_STEP);
            return rental.winner.as_deref().filter(|_| is_confirmed).map(rented_node_labels);
        }
        // Only the clusters of an account can rent.
        let may_be_rented = match &self.status.provider {
            Some(provider) => provider == PROVIDER,
            None => crate::account::account_of(&self.spec.logical_cluster).is_some(),
        };
        (!may_be_rented).then(BTreeMap::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_did_becomes_a_valid_label_value() {
        assert_eq!(label_value("did:plc:abc234"), "abc234");
        assert_eq!(label_value("did:web:example.com%3A8443:host"), "example.com_3A8443_host");
        assert_eq!(label_value(&format!("did:web:{}.com", "a".repeat(62))), "a".repeat(62));
    }
}
