//! The stored form of a rental: a market contract, and annotations with the settings that are not published.
//!
//! One write therefore creates or changes a whole rental. Its SSH key and secrets are in the vault.

use crate::{Phase, Rental, Request, explain};
use atproto::Did;
use jiff::Timestamp;
use market::Object;
use market_protocol::requester::{Contract, Step};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use vault::KeyKind;

/// The annotation with the owner's name for the rental. It distinguishes rentals from the contracts of nodes.
const NAME: &str = "rental.socialweb.computer/name";
/// The annotation with the [`Request`] as JSON, without the large fields that the contract already holds.
const REQUEST: &str = "rental.socialweb.computer/request";
/// The annotation with the expiry time. It is empty if the rental does not expire.
pub(crate) const EXPIRES_AT: &str = "rental.socialweb.computer/expires-at";
/// The annotation that explains why the service released the VM without being asked to.
pub(crate) const RELEASE_REASON: &str = "rental.socialweb.computer/release-reason";
/// The release reason of an expired rental.
pub(crate) const EXPIRED: &str = "the rental expired";

pub(crate) const VAULT_PREFIX: &str = KeyKind::RentalSecret.vault_path();

/// Returns the vault path of one of a rental's entries. All of them are deleted when the rental ends.
pub(crate) fn vault_path(id: &str, entry: &str) -> String {
    format!("{VAULT_PREFIX}{id}/{entry}")
}

/// Returns the annotations of a new rental.
pub(crate) fn annotations(request: &Request) -> BTreeMap<String, String> {
    let mut settings = request.clone();
    // The contract has the architecture.
    settings.architecture = None;
    // The other fields that are cleared are in the contract, in its user data or in their own annotations.
    settings.opentunnels.clear();
    settings.user_data = None;
    settings.authorized_keys.clear();
    settings.policy = None;
    settings.expires_at = None;
    settings.nested_requester = false;
    settings.associate = None;
    settings.agent = None;
    settings.guest_tools.clear();
    let annotations =
        [(NAME, request.name.clone()), (REQUEST, json!(settings).to_string()), (EXPIRES_AT, time(request.expires_at))];
    let subject = request.associate.as_ref().map(|did| (crate::nested::SUBJECT, did.to_string()));
    let all = annotations.into_iter().chain(subject).chain(crate::guest_services::annotations(request));
    all.map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Formats the value of an annotation that holds a time.
pub(crate) fn time(time: Option<Timestamp>) -> String {
    time.map(|time| time.to_string()).unwrap_or_default()
}

#[derive(Clone)]
pub(crate) struct StoredRental {
    object: Arc<Object<Contract>>,
    owner: Did,
}

impl StoredRental {
    /// Returns `None` if the contract is not a rental of this crate.
    pub(crate) fn new(object: Arc<Object<Contract>>) -> Option<Self> {
        let owner = object.annotations.get(NAME).and(object.state.rfp.as_ref())?.uri.repo.clone();
        Some(Self { object, owner })
    }

    pub(crate) fn id(&self) -> &str {
        &self.object.name
    }

    pub(crate) fn owner(&self) -> &Did {
        &self.owner
    }

    pub(crate) fn name(&self) -> &str {
        self.annotation(NAME).unwrap_or_default()
    }

    pub(crate) fn contract(&self) -> &Contract {
        &self.object.state
    }

    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.object.annotations.get(key).map(String::as_str)
    }

    /// Returns the request, without its user data, keys, policy and expiry time.
    pub(crate) fn request(&self) -> Request {
        self.annotation(REQUEST).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        self.annotation(EXPIRES_AT)?.parse().ok()
    }

    pub(crate) fn created_at(&self) -> Timestamp {
        self.contract().history.first().map(|transition| transition.time).unwrap_or_default()
    }

    /// Returns the time at which the current step began.
    pub(crate) fn changed_at(&self) -> Timestamp {
        self.contract().history.last().map(|transition| transition.time).unwrap_or_default()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.phase() <= Phase::Ready
    }

    /// Returns whether the rental has ended and its public records are deleted.
    pub(crate) fn is_finished(&self) -> bool {
        self.contract().is_finished() && self.agent().is_none()
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.contract().step() {
            Step::Receipt | Step::Held if self.draining_since().is_some() => Phase::Releasing,
            Step::Requested | Step::RfpSubmitted | Step::WinnerSelected | Step::Accepted => Phase::Requesting,
            Step::Receipt => Phase::Starting,
            Step::Held => Phase::Ready,
            Step::Releasing => Phase::Releasing,
            Step::Released => Phase::Ended,
        }
    }

    pub(crate) fn status(&self) -> Rental {
        let contract = self.contract();
        let request = self.request();
        let mut rental = Rental::from_contract(self.id(), &self.owner, self.name(), self.phase(), contract);
        rental.expires_at = self.expires_at().into_iter().chain(rental.expires_at).min();
        rental.terminal = request.terminal;
        rental.webrtc_tunnels = request.webrtc_tunnels;
        rental.services = self.services();
        rental.labels = request.labels;
        if let Some(end) = &mut rental.end {
            let reason = self.annotation(RELEASE_REASON);
            end.expired |= reason == Some(EXPIRED);
            end.message = reason.map_or_else(|| explain::outcome(contract, end.outcome), str::to_owned);
        }
        rental
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use market_protocol::records::Architecture;

    #[test]
    fn the_stored_settings_omit_the_architecture() {
        let request = Request { architecture: Some(Architecture::Arm64), cpus: Some(2), ..Request::default() };
        let settings = &annotations(&request)[REQUEST];
        assert!(settings.contains("cpus") && !settings.contains("architecture"), "{settings}");
    }

    #[test]
    fn guest_services_do_not_change_the_settings_that_earlier_releases_read() {
        let fields = json!({
            "agent": {"command": "true"}, "guestTools": ["gh"], "nestedRequester": true, "associate": "did:plc:a",
        });
        let request = serde_json::from_value(fields).unwrap();
        assert_eq!(annotations(&request)[REQUEST], annotations(&Request::default())[REQUEST]);
    }
}
