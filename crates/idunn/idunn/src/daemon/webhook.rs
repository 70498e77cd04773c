//! Answers a forge's webhook. A request with a valid signature or token makes its target poll the repository.
//!
//! The payload is not parsed. The binding alone selects the commit, and a poll deploys each commit once, so a replayed
//! request changes nothing.

use super::schedule::request_poll;
use super::shared::{BoxError, Daemon};
use crate::config::document::read_bounded;
use crate::util::http::{Request, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use idunn_runtime::{Digest, Name};
use ring::hmac;

pub(super) const PATH_PREFIX: &str = "/hooks/";
/// The limit on a request. A forge lists the commits of a push in it.
pub(super) const MAX_REQUEST_BYTES: usize = 4 << 20;

/// The header that GitHub, Gitea and Forgejo send.
const SIGNATURE_HEADER: &str = "x-hub-signature-256";
/// The header with GitLab's secret token.
const TOKEN_HEADER: &str = "x-gitlab-token";
/// The header that GitLab sends if it has a signing token, as specified by Standard Webhooks.
const STANDARD_SIGNATURE_HEADER: &str = "webhook-signature";
const MIN_SECRET_BYTES: usize = 16;

pub(super) fn respond(daemon: &Daemon, target: &str, request: &Request) -> Result<Response, BoxError> {
    // The response does not reveal which targets exist.
    let target = match authenticate(daemon, target, request) {
        Ok(target) => target,
        Err(error) => {
            tracing::warn!("refused a webhook: {}", runtime::error_chain(&*error));
            return Ok(Response::forbidden(
                "the signature or token is not valid for this target; the daemon's log has the cause\n",
            ));
        }
    };
    if !daemon.state_store.target(&target)?.is_some_and(|state| state.serving().is_some() || state.site.is_some()) {
        return Err(format!("{target} is not up: run `idunn up {target}` on its host").into());
    }
    request_poll(daemon, &target)?;
    Ok(Response::text(format!("{target} polls its repository; `idunn status {target}` shows the result\n")))
}

fn authenticate(daemon: &Daemon, target: &str, request: &Request) -> Result<Name, BoxError> {
    let target: Name = target.parse().map_err(|_| "its path names no target")?;
    if [SIGNATURE_HEADER, TOKEN_HEADER, STANDARD_SIGNATURE_HEADER].iter().all(|name| request.header(name).is_none()) {
        return Err("it has no header `X-Hub-Signature-256`, `X-Gitlab-Token` or `Webhook-Signature`".into());
    }
    let path = daemon.bindings.of(&target)?.deploy.webhook_secret_file.clone();
    let path = path.ok_or_else(|| format!("the binding of {target} has no `deploy.webhook_secret_file`"))?;
    let secret = read_bounded(path.as_path()).map_err(|error| format!("cannot read {path}: {error}"))?;
    let secret = secret.trim_ascii();
    if secret.len() < MIN_SECRET_BYTES {
        return Err(format!("the secret in {path} must have at least {MIN_SECRET_BYTES} characters").into());
    }
    let is_authentic = request.header(SIGNATURE_HEADER).is_some_and(|value| is_signed(secret, &request.body, value))
        || request.header(TOKEN_HEADER).is_some_and(|token| is_same_secret(secret, token.as_bytes()))
        || has_standard_signature(secret, request);
    if !is_authentic {
        return Err(format!("its signature or token does not match the secret in {path}").into());
    }
    Ok(target)
}

/// Checks a signature of the form `sha256=HEX` in constant time.
fn is_signed(secret: &[u8], body: &[u8], signature: &str) -> bool {
    let tag = signature.strip_prefix("sha256=").and_then(|hex| format!("sha256-{hex}").parse::<Digest>().ok());
    tag.is_some_and(|tag| hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), body, tag.as_bytes()).is_ok())
}

/// Compares a token with the secret in constant time.
fn is_same_secret(secret: &[u8], token: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    hmac::verify(&key, token, hmac::sign(&key, secret).as_ref()).is_ok()
}

/// Checks signatures of the form `v1,BASE64` against a secret of the form `whsec_BASE64`. The timestamp may have any age,
/// because a replayed request changes nothing.
fn has_standard_signature(secret: &[u8], request: &Request) -> bool {
    let check = || {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(secret.strip_prefix(b"whsec_")?).ok()?);
        let prefix = format!("{}.{}.", request.header("webhook-id")?, request.header("webhook-timestamp")?);
        // Hash the body once, however many signatures the request has.
        let expected = hmac::sign(&key, &[prefix.as_bytes(), &request.body[..]].concat());
        let expected = format!("v1,{}", BASE64_STANDARD.encode(expected.as_ref()));
        let mut signatures = request.header(STANDARD_SIGNATURE_HEADER)?.split(' ');
        Some(signatures.any(|signature| is_same_secret(expected.as_bytes(), signature.as_bytes())))
    };
    check().unwrap_or(false)
}
