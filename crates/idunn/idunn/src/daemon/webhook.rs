//! Answers a forge's webhook. A request with a valid signature makes its target poll the repository.
//!
//! The payload is not parsed. The binding alone selects the commit, and a poll deploys each commit once, so a replayed
//! request changes nothing.

use super::schedule::request_poll;
use super::shared::{BoxError, Daemon};
use crate::config::document::read_bounded;
use crate::util::http::{Request, Response};
use idunn_runtime::{Digest, Name};
use ring::hmac;

pub(super) const PATH_PREFIX: &str = "/hooks/";
/// The limit on a request. A forge lists the commits of a push in it.
pub(super) const MAX_REQUEST_BYTES: u64 = 4 << 20;

/// The header that GitHub, Gitea and Forgejo send.
const SIGNATURE_HEADER: &str = "x-hub-signature-256";
const MIN_SECRET_BYTES: usize = 16;

pub(super) fn respond(daemon: &Daemon, target: &str, request: &Request) -> Result<Response, BoxError> {
    // The response does not reveal which targets exist.
    let target = match authenticate(daemon, target, request) {
        Ok(target) => target,
        Err(error) => {
            tracing::warn!("refused a webhook: {}", runtime::error_chain(&*error));
            return Ok(Response::forbidden(
                "the signature is not valid for this target; the daemon's log has the cause\n",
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
    let signature = request.header(SIGNATURE_HEADER).ok_or("it has no header `X-Hub-Signature-256`")?;
    let path = daemon.bindings.of(&target)?.deploy().webhook_secret_file;
    let path = path.ok_or_else(|| format!("the binding of {target} has no `deploy.webhook_secret_file`"))?;
    let secret = read_bounded(path.as_path()).map_err(|error| format!("cannot read {path}: {error}"))?;
    if secret.trim_ascii().len() < MIN_SECRET_BYTES {
        return Err(format!("the secret in {path} must have at least {MIN_SECRET_BYTES} characters").into());
    }
    if !is_signed(secret.trim_ascii(), &request.body, signature) {
        return Err(format!("it is not signed with the secret in {path}").into());
    }
    Ok(target)
}

/// Checks a signature of the form `sha256=HEX` in constant time.
fn is_signed(secret: &[u8], body: &[u8], signature: &str) -> bool {
    let tag = signature.strip_prefix("sha256=").and_then(|hex| format!("sha256-{hex}").parse::<Digest>().ok());
    tag.is_some_and(|tag| hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), body, tag.as_bytes()).is_ok())
}
