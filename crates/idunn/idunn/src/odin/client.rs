//! The client for Odin, the discovery service: finds the target that runs it on this host and fetches its reports.
//!
//! Odin is deployed like any other service (target). The daemon asks it whether a new process is ready before a
//! deployment proceeds. Without `odin.toml`, the daemon relies on its own checks ("built-in correlation").

use super::report::Report;
use crate::store::StateStore;
use crate::system::paths::Paths;
use crate::util::http;
use crate::util::text::sanitize;
use idunn_runtime::{Digest, IdentityBundle, Name, new_seed};
use parking_lot::Mutex;
use serde::Deserialize;
use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};
use transport::blocking::{DeadlineStream, Request};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a failure is cached. Otherwise a hung Odin would delay every step of a concurrent crash recovery.
const FAILURE_TTL: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    target: Name,
}

/// Returns the target that `odin.toml` names, or `None` if there is no such file.
pub(crate) fn configured_target(paths: &Paths) -> Result<Option<Name>, String> {
    let path = paths.odin();
    let config = match crate::config::document::read_bounded(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error.to_string()),
        Ok(bytes) => {
            toml::from_str::<Config>(&String::from_utf8_lossy(&bytes)).map_err(|error| sanitize(error.message()))
        }
    };
    config.map(|config| Some(config.target)).map_err(|cause| {
        format!(
            "cannot read {}: {cause}; write `target = \"NAME\"`, or remove it to use built-in correlation",
            path.display()
        )
    })
}

/// The reason that there is no report, and a command that helps.
#[derive(Clone)]
pub(crate) struct Outage {
    pub(crate) cause: String,
    pub(crate) command: String,
}

#[derive(Default)]
pub(crate) struct Client {
    /// The last failure, with Odin's instance and the time.
    last_failure: Mutex<Option<(Digest, Instant, Outage)>>,
}

impl Client {
    /// Fetches a readiness report on `target` from the currently deployed process of the target `odin`.
    pub(crate) fn report(
        &self,
        paths: &Paths,
        state_store: &StateStore,
        odin: &Name,
        target: &Name,
    ) -> Result<Report, Outage> {
        let outage = |cause: &str, subcommand| Outage {
            cause: format!("Odin is unavailable: {cause}"),
            command: format!("idunn {subcommand} {odin}"),
        };
        let state = state_store.target(odin).map_err(|error| outage(&runtime::error_chain(&error), "status"))?;
        let instance = state.and_then(|state| Some(state.serving()?.backend.instance));
        let instance = instance.ok_or_else(|| outage(&format!("the target {odin} is not up"), "up"))?;
        let last_failure = || self.last_failure.lock();
        if let Some((failed_instance, failed_at, outage)) = &*last_failure()
            && *failed_instance == instance
            && failed_at.elapsed() < FAILURE_TTL
        {
            return Err(outage.clone());
        }
        fetch(&paths.instance(odin, &instance), target)
            .map_err(|error| outage(&runtime::error_chain(&*error), "restart"))
            .inspect_err(|outage| *last_failure() = Some((instance, Instant::now(), outage.clone())))
    }
}

/// Requests a report with a random nonce in its path, and verifies the signature. Odin's address and public key come
/// from its identity files in `bundle_dir`.
fn fetch(bundle_dir: &Path, target: &Name) -> http::Result<Report> {
    let bundle = IdentityBundle::read(bundle_dir)?;
    let address = bundle.spec.route.as_ref().and_then(|route| route.candidate_endpoint.strip_prefix("http://"));
    let address = address.ok_or("its target has no HTTP route")?;
    let path = format!("/report/{target}/{}", Digest::of(new_seed()?).hex());
    let stream = TcpStream::connect_timeout(&address.parse()?, REQUEST_TIMEOUT)?;
    let describe = |error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => format!("no response within {REQUEST_TIMEOUT:?}"),
        io::ErrorKind::InvalidData => "it closed the connection".to_owned(),
        _ => error.to_string(),
    };
    let stream = DeadlineStream::new(stream, REQUEST_TIMEOUT);
    let mut response = Request::get(address, &path).send(stream, MAX_RESPONSE_BYTES).map_err(describe)?;
    let body = String::from_utf8(response.body(MAX_RESPONSE_BYTES).map_err(describe)?)?;
    match response.status_line.split(' ').nth(1).unwrap_or_default() {
        "200" => {
            let mut report = Report::verify(&body, &path, &bundle.certificate.public_key)?;
            report.documents = vec![
                ("path", path.as_bytes().to_vec()),
                ("response", body.into_bytes()),
                ("activation", bundle.certificate.bytes()),
            ];
            Ok(report)
        }
        status => Err(sanitize(&format!("GET /report returned {status:.3}: {:.300}", body.trim())).into()),
    }
}
