//! The files that a VM fetches from the requester after it has booted.
//!
//! The files are kept in the vault, and the public user data only says where to fetch them. The guest agent calls
//! [`guest_api`], or else asks for a [`sealed`] copy.

mod confirmation;
pub(crate) mod guest_api;
pub(crate) mod sealed;
pub(crate) mod updates;

use crate::stored::vault_path;
use crate::{Options, Rentals, Request, Result, SecretFile, invalid, unavailable};
use atproto::Did;
use atproto::http::append_path;
use market_protocol::RecordType;
use market_protocol::bidder::guest::{BIDDER_CONFIG_PATH, CONFIG_DIRECTORY};
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_events::Topic;
use market_protocol::guest_secrets::{CONFIG_FILE_NAME, Config, FALLBACK_SEALED, GET_SECRETS_PATH, READY_PATH};
use market_protocol::records::guest::{Secrets, SecretsApplied, SecretsRequested};
use market_protocol::requester::Spec;
use serde_json::json;

/// The vault entry that holds the files as JSON.
pub(crate) const VAULT_ENTRY: &str = "secrets";
const FETCH_SCRIPT_PATH: &str = "/usr/local/lib/fetch-secrets.sh";

/// Whether the secrets of a VM can change while it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutability {
    Fixed,
    Changing,
}

impl Mutability {
    /// Returns the content of a new rental's [`VAULT_ENTRY`].
    pub(crate) fn encode(self, files: &[SecretFile]) -> String {
        match self {
            Self::Fixed => json!(files).to_string(),
            Self::Changing => updates::encode(files, jiff::Timestamp::now()),
        }
    }
}

/// The way in which one VM gets its secrets.
pub(crate) struct Delivery(Config);

impl Delivery {
    /// Plans the delivery to the rental `id`, if it has secrets. Fails if the VM would have no way to get them.
    pub(crate) async fn plan(
        rentals: &Rentals,
        owner: &Did,
        id: &str,
        request: &Request,
        files: &[SecretFile],
    ) -> Result<Option<Self>> {
        if files.is_empty() {
            return Ok(None);
        }
        if request.sealed_secrets {
            let repository = rentals.contracts().repository(owner).await?;
            repository.check_access(&format!("repo:{}", Secrets::NSID)).await?;
        }
        Self::new(rentals.options(), owner, id, request).map(Some)
    }

    fn new(options: &Options, owner: &Did, id: &str, request: &Request) -> Result<Self> {
        let mut config = Config {
            contract: id.into(),
            audience: token_audience(owner, id, request),
            ticket: options.ticket.clone(),
            relay_ca_pem: options.relay_ca_pem.clone(),
            url: options.public_url.as_ref().map(|url| append_path(url, &format!("{GET_SECRETS_PATH}/{id}")).into()),
            sealed_fallback: request.sealed_secrets,
            ..Config::default()
        };
        // A ticket without a link relay holds an IP address instead, which must not be published.
        config.ticket.take_if(|ticket| !ticket.parse().is_ok_and(|ticket: links::Ticket| ticket.relays().count() > 0));
        if config.ticket.is_none() && !config.sealed_fallback {
            return Err(invalid(
                "the requester has no link relay through which the VM could fetch its secrets; configure one, or \
                 allow sealed secrets",
            ));
        }
        if config.sealed_fallback {
            config.fallback = FALLBACK_SEALED.into();
        }
        config.get_secrets = config.url.is_some() || config.ticket.is_some();
        Ok(Self(config))
    }

    /// Adds the agent's configuration to the VM's cloud-config, and makes the user's commands wait for the secrets.
    pub(crate) fn extend_user_data(&self, request: &Request, mutability: Mutability, user_data: &mut CloudConfig) {
        user_data.add_file(&format!("{CONFIG_DIRECTORY}/{CONFIG_FILE_NAME}"), 0o644, json!(self.0).to_string());
        if request.user_data.is_some() {
            user_data.prepend_command(&["sh", "-c", &format!("until [ -e {READY_PATH} ]; do sleep 0.2; done")]);
        }
        if self.0.get_secrets {
            let argument = if mutability == Mutability::Changing { " watch" } else { "" };
            // Only this program's bidder writes `linkRelays`, and only its agent is known to read the configuration.
            let command = format!(
                "grep -qs linkRelays {BIDDER_CONFIG_PATH} || systemd-run --no-block /bin/sh {FETCH_SCRIPT_PATH}{argument}"
            );
            user_data.add_file(FETCH_SCRIPT_PATH, 0o755, include_str!("secrets/fetch-secrets.sh"));
            user_data.prepend_command(&["sh", "-c", &command]);
        }
    }

    /// Lets the VM obtain a token for `getSecrets`, and makes the contract wait until the VM has the secrets.
    pub(crate) fn extend_spec(&self, spec: &mut Spec) {
        spec.token_audiences.push(self.0.audience.clone());
        spec.wait_for_secrets = true;
        spec.guest_topics.push(Topic::of::<SecretsApplied>());
        if self.0.sealed_fallback {
            spec.guest_topics.extend([Topic::public_key(Secrets::KEY_TAG), Topic::of::<SecretsRequested>()]);
        }
    }
}

/// Returns the audience of the workload token with which a VM fetches its secrets.
///
/// A token's subject contains only the VM's public name. If the user chose that name, another VM can have it too, so
/// the audience includes the rental's ID.
fn token_audience(owner: &Did, id: &str, request: &Request) -> String {
    let suffix = if request.vm_name.is_some() { format!("/{id}") } else { String::new() };
    format!("api://ATProto?actx={owner}{suffix}")
}

/// Returns a rental's secrets as JSON, if it has any.
async fn read(rentals: &Rentals, id: &str) -> Result<Option<Vec<u8>>> {
    let entry = rentals.vault().get(&vault_path(id, VAULT_ENTRY)).await.map_err(unavailable)?;
    Ok(entry.map(|entry| entry.value.expose().to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_implementations_agent_can_select_the_path() {
        let relay = "https://relay.test".parse().unwrap();
        let ticket = links::Ticket::new(links::SecretKey::generate().public(), [relay]).to_string();
        for (ticket, sealed_secrets, expected) in [
            (Some(&ticket), false, json!([null, true])),
            (Some(&ticket), true, json!(["sealed", true])),
            (None, true, json!(["sealed", false])),
        ] {
            let options = Options { ticket: ticket.cloned(), ..Options::default() };
            let request = Request { sealed_secrets, ..Request::default() };
            let mut user_data = CloudConfig::default();
            let delivery = Delivery::new(&options, &"did:plc:a".parse().unwrap(), "vm-1", &request).unwrap();
            delivery.extend_user_data(&request, Mutability::Fixed, &mut user_data);
            let file = user_data.file("/etc/socialweb-guest-agent/secrets.json").unwrap();
            let file: serde_json::Value = serde_json::from_str(file).unwrap();
            assert_eq!(json!([file["fallback"], file["getSecrets"]]), expected);
            assert_eq!(user_data.has_file(FETCH_SCRIPT_PATH), ticket.is_some());
        }
    }

    #[test]
    fn a_requester_without_a_relay_needs_the_sealed_fallback() {
        let ticket = links::Ticket::new(links::SecretKey::generate().public(), []).to_string();
        let (options, owner) = (Options { ticket: Some(ticket), ..Options::default() }, "did:plc:a".parse().unwrap());
        let plan = |sealed_secrets| {
            let request = Request { sealed_secrets, ..Request::default() };
            Delivery::new(&options, &owner, "vm-1", &request).map(|plan| plan.0)
        };
        assert!(plan(false).unwrap_err().message.contains("no link relay"));
        assert_eq!(plan(true).unwrap().ticket, None);
    }
}
