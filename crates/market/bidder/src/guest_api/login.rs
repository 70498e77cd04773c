//! Authenticates a guest by its Ed25519 SSH host key.
//!
//! The guest first registers (*binds*) its key by signing the secret that the bidder gave it at boot. It can then log
//! in at any time by signing a challenge. Signatures have the format of `ssh-keygen -Y sign`. `role` is the guest's
//! login name.

use super::{ApiError, ApiState, JsonResult};
use atproto::{Secret, sha256};
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use compute_api::MachineId;
use market_protocol::records::{HostKey, HostKeys};
use serde::Deserialize;
use serde_json::json;
use ssh_key::{PublicKey, SshSig};
use std::time::Duration;

const SIGNATURE_NAMESPACE: &str = "prove-sshd";
const CHALLENGE_LIFETIME: Duration = Duration::from_secs(60);
const LOGIN_LIFETIME: Duration = Duration::from_secs(3600);

/// Registers the guest's key, and publishes it for the requester.
pub(super) async fn bind(State(api): ApiState, body: Bytes) -> JsonResult {
    #[derive(Deserialize)]
    struct Input {
        role: String,
        bind_secret: Secret,
        host_key: String,
        signature: String,
    }
    let input: Input = serde_json::from_slice(&body)?;
    // A key file ends with an optional comment, which is not part of the key.
    let ["ssh-ed25519", key_base64, ..] = input.host_key.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err(ApiError::invalid("host_key must be an ssh-ed25519 key in OpenSSH format"));
    };
    let openssh_key = format!("ssh-ed25519 {key_base64}");
    let host_key = HostKey::from_base64(key_base64)?;
    let guest = {
        let mut session = api.session(&input.role).await?;
        // Comparing hashes keeps the timing independent of the secret.
        if sha256(input.bind_secret.expose()) != sha256(session.guest.bind_secret.expose()) {
            return Err(ApiError::forbidden("the bind secret is wrong"));
        }
        verify_signature(&openssh_key, input.bind_secret.expose(), &input.signature)?;
        api.vms.guests.bind(&mut session, &openssh_key).await?;
        session.guest.clone()
    };
    let report = HostKeys { keys: vec![host_key.clone()], observed_at: jiff::Timestamp::now() };
    api.bids.update(&guest.bid_name, |bid, context| bid.report_host_keys(context, &report)).await?;
    // This erases the secret from the VM's boot drive.
    api.vms.provider.joined(&MachineId(guest.vm_id)).await;
    Ok(Json(json!({"data": {"host_key_fingerprint": host_key.fingerprint}})))
}

/// Issues a single-use challenge.
pub(super) async fn challenge(State(api): ApiState, body: Bytes) -> JsonResult {
    #[derive(Deserialize)]
    struct Input {
        role: String,
    }
    let input: Input = serde_json::from_slice(&body)?;
    let challenge = api.session(&input.role).await?.challenges.issue(CHALLENGE_LIFETIME);
    Ok(Json(json!({"data": {"challenge": challenge}})))
}

/// Exchanges a signed challenge for a login token.
pub(super) async fn login(State(api): ApiState, body: Bytes) -> JsonResult {
    #[derive(Deserialize)]
    struct Input {
        role: String,
        challenge: String,
        signature: String,
    }
    let input: Input = serde_json::from_slice(&body)?;
    let mut session = api.session(&input.role).await?;
    if !session.challenges.consume(&input.challenge) {
        return Err(ApiError::forbidden("the challenge is unknown, used or expired; request a new one"));
    }
    let host_key = session.guest.host_key.as_ref().ok_or_else(|| ApiError::forbidden("the VM has not bound a key"))?;
    verify_signature(host_key, &input.challenge, &input.signature)?;
    let token = session.login_tokens.issue(LOGIN_LIFETIME);
    Ok(Json(json!({"auth": {"client_token": token, "lease_duration": LOGIN_LIFETIME.as_secs()}})))
}

fn verify_signature(openssh_key: &str, message: &str, signature: &str) -> Result<(), ApiError> {
    let key = PublicKey::from_openssh(openssh_key).map_err(|_| ApiError::invalid("host_key is malformed"))?;
    let signature =
        SshSig::from_pem(signature).map_err(|_| ApiError::invalid("signature must be an armored SSHSIG"))?;
    key.verify(SIGNATURE_NAMESPACE, message.as_bytes(), &signature)
        .map_err(|_| ApiError::forbidden("the signature does not match the host key"))
}
