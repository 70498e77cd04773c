//! Runs readiness probes and the handlers of hooks.

use super::{environment, items, text};
use crate::container::Process;
use crate::container::stdio::Output;
use bytes::Bytes;
use http::{Request, header};
use http_body_util::Empty;
use serde_json::Value;
use std::convert::Infallible;
use std::net::SocketAddrV4;
use std::time::Duration;
use tokio::io::DuplexStream;

/// A container that is not ready is probed at this interval, whatever its period, so that tests do not wait.
const UNREADY_INTERVAL: Duration = Duration::from_millis(100);

/// Calls `set_ready` whenever the result of the container's readiness probe changes.
pub(super) async fn check_readiness(process: &Process, spec: &Value, set_ready: impl Fn(bool)) -> Infallible {
    let probe = &spec["readinessProbe"];
    if probe.is_null() {
        std::future::pending::<Infallible>().await;
    }
    let number = |field: &str| probe[field].as_u64().unwrap_or_default();
    let probe_forever = async {
        tokio::time::sleep(Duration::from_secs(number("initialDelaySeconds"))).await;
        let mut is_ready = false;
        let mut failures = 0;
        loop {
            let timeout = Duration::from_secs(number("timeoutSeconds"));
            let has_passed = tokio::time::timeout(timeout, run_handler(process, spec, probe)).await == Ok(true);
            failures = if has_passed { 0 } else { failures + 1 };
            if has_passed != is_ready && (has_passed || failures >= number("failureThreshold")) {
                is_ready = has_passed;
                set_ready(is_ready);
            }
            let period = Duration::from_secs(number("periodSeconds"));
            tokio::time::sleep(if is_ready { period } else { UNREADY_INTERVAL }).await;
        }
    };
    process.container.guest.power.pausable(probe_forever).await
}

/// Runs the action of a probe or a hook, and returns whether it has succeeded.
pub(super) async fn run_handler(process: &Process, spec: &Value, handler: &Value) -> bool {
    if let Some(action) = handler.get("exec") {
        let mut child = process.fork();
        child.stdout = Output::Null;
        child.stderr = Output::Null;
        let expand = |word| environment::argument(process, word).unwrap_or_else(|| text(word).to_owned());
        return child.spawn(items(&action["command"]).iter().map(expand).collect()).await == 0;
    }
    if let Some(action) = handler.get("tcpSocket") {
        return connect(process, spec, &action["port"]).is_some();
    }
    if let Some(action) = handler.get("httpGet") {
        let Some(stream) = connect(process, spec, &action["port"]) else { return false };
        let request = Request::get(text(&action["path"])).header(header::HOST, process.container.ip.to_string());
        let Ok(request) = request.body(Empty::<Bytes>::new()) else { return false };
        let response = transport::http1::send(stream, request).await;
        return response.is_ok_and(|response| (200..400).contains(&response.status().as_u16()));
    }
    if let Some(seconds) = handler["sleep"]["seconds"].as_u64() {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return true;
    }
    process.container.guest.host.report_unsupported(&format!("the handler {handler}"));
    false
}

/// `port` is a number, or the name of one of the container's ports.
fn connect(process: &Process, spec: &Value, port: &Value) -> Option<DuplexStream> {
    let named = items(&spec["ports"]).iter().find(|declared| declared["name"] == *port);
    let number = named.map_or(port, |declared| &declared["containerPort"]).as_u64()?;
    let container = &process.container;
    container.network.connect(SocketAddrV4::new(container.ip, number.try_into().ok()?)).ok()
}
