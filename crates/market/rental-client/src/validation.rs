//! Validates a request, and parses its fields.

use crate::{Request, Result, invalid};
use jiff::Timestamp;
use market_protocol::RecordType;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::policy::Perspective;
use market_protocol::records::{Policy, Vm};
use market_protocol::tunnels::MAX_TUNNELS;
use russh::keys::PublicKey;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

const DEFAULT_CPUS: u32 = 1;
const DEFAULT_MEMORY: &str = "1G";
const DEFAULT_DISK: &str = "10G";
const READY_TIMEOUT_SECONDS: RangeInclusive<u32> = 10..=3600;

const MAX_NAME_BYTES: usize = 63;
const MAX_TAG_BYTES: usize = 32;
const MAX_USER_DATA_BYTES: usize = 64 << 10;
const MAX_KEYS: usize = 16;
const MAX_BIDDERS: usize = 32;
const MAX_URL_BYTES: usize = 2048;
/// The limit on the labels, and on the policy's arguments, as JSON.
const MAX_MAP_BYTES: usize = 4 << 10;

impl Request {
    /// Checks the request without contacting any server.
    pub fn validate(&self) -> Result<()> {
        check_label("the name", &self.name, MAX_NAME_BYTES)?;
        if let Some(name) = &self.vm_name {
            check_label("the VM's name", name, MAX_NAME_BYTES)?;
        }
        self.vm("unnamed", String::new()).validate()?;
        self.cloud_config()?;
        self.public_keys()?;
        self.check_services()?;
        self.parse_policy()?;
        self.check_tunnels()?;
        check_count("bidders", self.bidders.len(), MAX_BIDDERS)?;
        check_count("denied bidders", self.denied_bidders.len(), MAX_BIDDERS)?;
        check_count("bytes of labels", json!(self.labels).to_string().len(), MAX_MAP_BYTES)?;
        if let Some(image) = &self.image {
            let is_digest =
                image.sha256.len() == 64 && image.sha256.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            // The bidders of `dev up` run on this host.
            let has_scheme = ["https://", "http://127.0.0.1:"].iter().any(|prefix| image.url.starts_with(prefix));
            if !is_digest || !has_scheme || image.url.len() > MAX_URL_BYTES {
                return Err(invalid("an image needs an https URL and a SHA-256 digest of 64 lower-case hex digits"));
            }
        }
        if self.ready_timeout_seconds.is_some_and(|seconds| !READY_TIMEOUT_SECONDS.contains(&seconds)) {
            let (min, max) = READY_TIMEOUT_SECONDS.into_inner();
            return Err(invalid(format!("the ready timeout must be {min} to {max} seconds")));
        }
        if self.expires_at.is_some_and(|time| time <= Timestamp::now()) {
            return Err(invalid("the expiry time is in the past; check this computer's clock"));
        }
        if self.allow_renting && self.expires_at.is_none() {
            return Err(invalid("a VM that may rent further VMs needs an expiry time"));
        }
        if self.associate.is_some() && (self.allow_renting || self.expires_at.is_none()) {
            return Err(invalid("an associated account needs an expiry time, and excludes renting from inside the VM"));
        }
        Ok(())
    }

    /// Parses the user's own cloud-config.
    pub fn cloud_config(&self) -> Result<CloudConfig> {
        let Some(text) = &self.user_data else { return Ok(CloudConfig::default()) };
        check_count("bytes of user_data", text.len(), MAX_USER_DATA_BYTES)?;
        CloudConfig::parse(text)
    }

    /// Returns the authorized keys without their comments, which often name a user and a host and would be published.
    pub fn public_keys(&self) -> Result<Vec<String>> {
        check_count("authorized keys", self.authorized_keys.len(), MAX_KEYS)?;
        let parse = |(index, text): (usize, &String)| {
            let text = text.trim();
            let key = if text.contains('\n') { None } else { PublicKey::from_openssh(text).ok() };
            // The error does not quote the text, which may be a private key.
            key.and_then(|key| PublicKey::from(key.key_data().clone()).to_openssh().ok()).ok_or_else(|| {
                invalid(format!("authorized key {} is not one OpenSSH public key, as in id_ed25519.pub", index + 1))
            })
        };
        self.authorized_keys.iter().enumerate().map(parse).collect()
    }

    /// Returns the policy with its arguments.
    pub fn parse_policy(&self) -> Result<Policy> {
        check_count("bytes of policy arguments", json!(self.policy_args).to_string().len(), MAX_MAP_BYTES)?;
        let policy = self.policy.as_deref().map(market_protocol::policy::parse);
        let mut policy = policy.unwrap_or_else(|| Ok(Policy::default_for(Perspective::Requester)))?;
        policy.args.extend(self.policy_args.iter().map(|(name, value)| (name.clone(), json!(value))));
        Ok(policy)
    }

    fn check_tunnels(&self) -> Result<()> {
        check_count("tunnels", self.tunnel_tags().count(), MAX_TUNNELS)?;
        let mut tags = BTreeSet::new();
        for tag in self.tunnel_tags() {
            check_label("a tunnel's tag", tag, MAX_TAG_BYTES)?;
            if !tags.insert(tag) {
                return Err(invalid(format!("two tunnels have the tag {tag}")));
            }
            if self.terminal && tag == market_protocol::terminal::TAG {
                return Err(invalid("the terminal uses the tag terminal; choose another tag for the tunnel"));
            }
        }
        self.webrtc_entries().try_for_each(|tunnel| tunnel.validate())?;
        for tunnel in &self.opentunnels {
            tunnel.opentunnel_server()?;
        }
        for tunnel in &self.tunnels {
            if tunnel.port == 0 {
                return Err(invalid(format!("the port of the tunnel {} must be 1 to 65535", tunnel.tag)));
            }
            check_count("bytes in a tunnel's server", tunnel.server.as_ref().map_or(0, String::len), MAX_URL_BYTES)?;
            tunnel.relay()?;
        }
        Ok(())
    }

    /// Returns the public record of the VM of the contract `id`.
    pub fn vm(&self, id: &str, user_data: String) -> Vm {
        Vm {
            role: self.vm_name.as_deref().unwrap_or(id).to_owned(),
            user_data,
            cpus: Some(self.cpus.unwrap_or(DEFAULT_CPUS)),
            mem: Some(self.memory.as_deref().unwrap_or(DEFAULT_MEMORY).to_owned()),
            disk: Some(self.disk.as_deref().unwrap_or(DEFAULT_DISK).to_owned()),
            kind: self.architecture.and_then(Vm::kind_for),
            // The record names the image's directory.
            image: self
                .image
                .as_ref()
                .map(|image| json!({"url": image.url.trim_end_matches("/image.json"), "sha256": image.sha256})),
            ..Vm::default()
        }
    }
}

fn check_label(subject: &str, text: &str, max_bytes: usize) -> Result<()> {
    let is_label = (1..=max_bytes).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !text.starts_with('-')
        && !text.ends_with('-');
    if !is_label {
        return Err(invalid(format!(
            "{subject} must be 1 to {max_bytes} lower-case letters, digits or hyphens, with no hyphen at either end"
        )));
    }
    Ok(())
}

pub(crate) fn check_count(things: &str, count: usize, limit: usize) -> Result<()> {
    if count > limit {
        return Err(invalid(format!("the request has {count} {things}; the limit is {limit}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB";

    fn request(mut fields: Value) -> Request {
        fields.as_object_mut().unwrap().entry("name").or_insert(json!("web"));
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn mistakes_are_named() {
        let tunnel = json!({"tag": "web", "port": 80});
        for (fields, expected) in [
            (json!({"name": "Web"}), "the name must be 1 to 63"),
            (json!({"vmName": "a:b"}), "the VM's name must be"),
            (json!({"cpus": 0}), "cpus must be at least 1"),
            (json!({"memory": "4"}), "not a size such as 512M"),
            (json!({"userData": "#!/bin/sh"}), "first line must be #cloud-config"),
            (json!({"userData": "#".repeat(70_000)}), "70000 bytes of user_data; the limit is 65536"),
            (json!({"authorizedKeys": [KEY, format!("{KEY} a\n{KEY}")]}), "authorized key 2 is not"),
            (json!({"policy": "opne"}), "use one of open"),
            (json!({"tunnels": [tunnel, tunnel]}), "two tunnels have the tag web"),
            (json!({"tunnels": [tunnel], "webrtcTunnels": [tunnel]}), "two tunnels have the tag web"),
            (json!({"webrtcTunnels": [{"tag": "secrets", "port": 1}]}), "the tag secrets is reserved"),
            (json!({"tunnels": [tunnel], "opentunnels": [tunnel]}), "two tunnels have the tag web"),
            (json!({"opentunnels": [{"tag": "web", "port": 0}]}), "must be 1 to 65535"),
            (json!({"opentunnels": [{"tag": "web", "port": 80, "server": "a.test"}]}), "server must be a URL"),
            (json!({"image": {"url": "http://image.test", "sha256": ""}}), "an https URL"),
            (json!({"readyTimeoutSeconds": 1}), "10 to 3600 seconds"),
            (json!({"expiresAt": "2001-01-01T00:00:00Z"}), "in the past"),
            (json!({"allowRenting": true}), "needs an expiry time"),
            (json!({"associate": "did:plc:a"}), "needs an expiry time"),
            (json!({"nestedRequester": true}), "needs allowRenting"),
            (json!({"agent": {"command": " "}}), "command is empty"),
            (json!({"agent": {"command": "true", "envFile": "/a\nUser=b"}}), "environment file must be"),
            (json!({"guestTools": ["../gh"]}), "name of a guest tool"),
        ] {
            let error = request(fields).validate().unwrap_err();
            assert!(error.message.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn key_comments_are_not_published() {
        let request = request(json!({"authorizedKeys": [format!("{KEY} user@laptop\n")]}));
        assert_eq!(request.public_keys().unwrap(), [KEY]);
    }
}
