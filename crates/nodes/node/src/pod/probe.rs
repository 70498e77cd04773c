//! Runs probes and lifecycle hooks through exec, HTTP, TCP or gRPC.

mod grpc;

use super::engine::Engine;
use super::worker::{ProbeKind, Report};
use crate::net::outbound;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{ContainerPort, ExecAction, HTTPGetAction, LifecycleHandler, Probe, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use transport::{http1, tls};

const USER_AGENT: &str = "kube-probe/1.36";
const MIN_EXTRA_PROBE_DELAY: Duration = Duration::from_millis(50);
const MAX_EARLY_PROBE_DELAY: Duration = Duration::from_secs(1);

/// The container to probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target<'a> {
    pub(crate) container_id: &'a str,
    pub(crate) pod_ip: &'a str,
    pub(crate) ports: Option<&'a [ContainerPort]>,
}

/// Counts results against a probe's thresholds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ThresholdCounter {
    success_threshold: u32,
    failure_threshold: u32,
    consecutive_results: u32,
    last_result: Option<bool>,
}

impl ThresholdCounter {
    pub(crate) fn new(success_threshold: Option<i32>, failure_threshold: Option<i32>) -> Self {
        let positive_or = |value: Option<i32>, default| {
            value.and_then(|value| u32::try_from(value).ok()).filter(|value| *value > 0).unwrap_or(default)
        };
        Self {
            success_threshold: positive_or(success_threshold, 1),
            failure_threshold: positive_or(failure_threshold, 3),
            consecutive_results: 0,
            last_result: None,
        }
    }

    /// Records a result. Returns it once the threshold of consecutive equal results is reached.
    pub(crate) fn record(&mut self, succeeded: bool) -> Option<bool> {
        self.consecutive_results =
            if self.last_result == Some(succeeded) { self.consecutive_results.saturating_add(1) } else { 1 };
        self.last_result = Some(succeeded);
        (self.consecutive_results >= if succeeded { self.success_threshold } else { self.failure_threshold })
            .then_some(succeeded)
    }
}

/// Probes periodically until the report channel closes. A startup probe stops at its first verdict.
///
/// Until its first success, a readiness probe also runs between its periods, as Kubernetes permits. The failures of these
/// extra probes are not reported. With `probes_early`, they are at most a second apart.
#[allow(clippy::too_many_arguments)]
pub(crate) async fn run_periodically(
    engine: Arc<dyn Engine>,
    kind: ProbeKind,
    probe: Probe,
    probes_early: bool,
    container_name: String,
    container_id: String,
    pod_ip: String,
    ports: Option<Vec<ContainerPort>>,
    reports: mpsc::Sender<Report>,
) {
    let seconds_or = |value: Option<i32>, default: u64| {
        Duration::from_secs(
            value.and_then(|value| u64::try_from(value).ok()).filter(|value| *value > 0).unwrap_or(default),
        )
    };
    let timeout = seconds_or(probe.timeout_seconds, 1);
    let mut thresholds = ThresholdCounter::new(probe.success_threshold, probe.failure_threshold);
    tokio::time::sleep(seconds_or(probe.initial_delay_seconds, 0)).await;
    let mut ticker = tokio::time::interval(seconds_or(probe.period_seconds, 10));
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let first_probe_at = Instant::now();
    let mut needs_extra_probes = kind == ProbeKind::Readiness;
    let mut extra_delay = MIN_EXTRA_PROBE_DELAY;
    loop {
        let is_extra = tokio::select! {
            biased;
            _ = ticker.tick() => false,
            () = tokio::time::sleep(extra_delay), if needs_extra_probes => true,
        };
        let started_at = Instant::now();
        let target = Target { container_id: &container_id, pod_ip: &pod_ip, ports: ports.as_deref() };
        let Some(result) = crate::suspension::unless_frozen(probe_once(&*engine, &probe, &target, timeout)).await
        else {
            ticker.reset();
            continue;
        };
        extra_delay = extra_probe_delay(first_probe_at.elapsed(), started_at.elapsed());
        if probes_early {
            extra_delay = extra_delay.min(MAX_EARLY_PROBE_DELAY);
        }
        if result.is_ok() {
            needs_extra_probes = false;
        }
        if is_extra {
            if result.is_err() {
                continue;
            }
            ticker.reset();
        }
        let verdict = thresholds.record(result.is_ok());
        let message = result.err().unwrap_or_default();
        let report = Report::Probe { name: container_name.clone(), id: container_id.clone(), kind, verdict, message };
        if reports.send(report).await.is_err() || (kind == ProbeKind::Startup && verdict.is_some()) {
            return;
        }
    }
}

/// The delay grows with the time that the container has been unready, until it exceeds the period. It also grows with the
/// duration of a probe, so that costly probes do not slow the container's start.
fn extra_probe_delay(unready_time: Duration, probe_duration: Duration) -> Duration {
    (unready_time / 4).max(probe_duration * 4).max(MIN_EXTRA_PROBE_DELAY)
}

async fn probe_once(engine: &dyn Engine, probe: &Probe, target: &Target<'_>, timeout: Duration) -> Result<(), String> {
    if let Some(action) = &probe.exec {
        return run_exec(engine, action, target.container_id, timeout).await;
    }
    let network_probe = probe_network(probe, target);
    tokio::time::timeout(timeout, network_probe).await.unwrap_or_else(|_| Err(format!("timed out after {timeout:?}")))
}

async fn probe_network(probe: &Probe, target: &Target<'_>) -> Result<(), String> {
    if let Some(action) = &probe.http_get {
        http_get(action, target).await
    } else if let Some(action) = &probe.tcp_socket {
        connect_tcp(action, target).await
    } else if let Some(action) = &probe.grpc {
        let (address, service) = (format!("{}:{}", target.pod_ip, action.port), action.service.as_deref());
        grpc::check(&address, service.unwrap_or_default()).await.map_err(|error| runtime::error_chain(&*error))
    } else {
        Err("the probe is of a kind that this node does not support".to_owned())
    }
}

/// Runs a lifecycle hook.
pub(crate) async fn run_hook(
    engine: &dyn Engine,
    hook: &LifecycleHandler,
    target: &Target<'_>,
    timeout: Duration,
) -> Result<(), String> {
    if let Some(action) = &hook.exec {
        return run_exec(engine, action, target.container_id, timeout).await;
    }
    let work = async {
        if let Some(action) = &hook.http_get {
            http_get(action, target).await
        } else if let Some(action) = &hook.sleep {
            tokio::time::sleep(Duration::from_secs(u64::try_from(action.seconds).unwrap_or(0))).await;
            Ok(())
        } else {
            Ok(())
        }
    };
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(format!("timed out after {timeout:?}")))
}

async fn run_exec(
    engine: &dyn Engine,
    action: &ExecAction,
    container_id: &str,
    timeout: Duration,
) -> Result<(), String> {
    match engine.exec(container_id, action.command.clone().unwrap_or_default(), timeout).await {
        Ok((0, _)) => Ok(()),
        Ok((code, output)) if output.trim().is_empty() => Err(format!("command exited with {code}")),
        Ok((_, output)) => Err(output),
        Err(error) => Err(error),
    }
}

/// Resolves a port name or number against the container's ports.
pub(crate) fn resolve_port(port: &IntOrString, ports: Option<&[ContainerPort]>) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => ports
            .unwrap_or_default()
            .iter()
            .find(|port| port.name.as_deref() == Some(name))
            .map(|port| port.container_port)
            .or_else(|| name.parse().ok()),
    };
    number.and_then(|number| u16::try_from(number).ok()).ok_or_else(|| "the port does not exist".to_owned())
}

async fn connect_tcp(action: &TCPSocketAction, target: &Target<'_>) -> Result<(), String> {
    let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(target.pod_ip);
    let port = resolve_port(&action.port, target.ports)?;
    outbound::connect((host, port)).await.map(drop).map_err(|error| format!("dial tcp {host}:{port}: {error}"))
}

async fn http_get(action: &HTTPGetAction, target: &Target<'_>) -> Result<(), String> {
    let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(target.pod_ip);
    let port = resolve_port(&action.port, target.ports)?;
    let request_error = |error: &dyn std::fmt::Display| format!("Get \"http://{host}:{port}\": {error}");
    let stream = outbound::connect((host, port)).await.map_err(|error| request_error(&error))?;
    let path = match action.path.as_deref().unwrap_or("/") {
        path if path.starts_with('/') => path.to_owned(),
        path => format!("/{path}"),
    };
    let mut request = http::Request::get(path);
    let headers = action.http_headers.as_deref().unwrap_or_default();
    for header in headers {
        request = request.header(&header.name, &header.value);
    }
    for (name, default) in [("Host", format!("{host}:{port}").as_str()), ("User-Agent", USER_AGENT), ("Accept", "*/*")]
    {
        if !headers.iter().any(|header| header.name.eq_ignore_ascii_case(name)) {
            request = request.header(name, default);
        }
    }
    let request = request.body(Full::default()).map_err(|error| request_error(&error))?;
    let status = if action.scheme.as_deref() == Some("HTTPS") {
        // A probed container has no known CA.
        let stream =
            tls::connect(tls::unverified_client(), host, stream).await.map_err(|error| request_error(&error))?;
        http1::exchange(stream, request, read_status).await
    } else {
        http1::exchange(stream, request, read_status).await
    }
    .map_err(|error| request_error(&error))?;
    if (200..400).contains(&status) { Ok(()) } else { Err(format!("HTTP probe failed with statuscode: {status}")) }
}

async fn read_status(response: http::Response<Incoming>) -> u16 {
    const MAX_BODY_BYTES: usize = 10 * 1024;
    let status = response.status().as_u16();
    // Read a little, so that the server does not see the connection break.
    let mut body = response.into_body();
    let mut bytes_read = 0;
    while let Some(Ok(frame)) = body.frame().await {
        bytes_read += frame.data_ref().map_or(0, bytes::Bytes::len);
        if bytes_read > MAX_BODY_BYTES {
            break;
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use super::{IntOrString, Target, ThresholdCounter, connect_tcp, http_get, resolve_port};
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use transport::tcp::Acceptor;

    #[test]
    fn thresholds_count_consecutive_results() {
        let mut thresholds = ThresholdCounter::new(Some(2), Some(3));
        let results = [true, true, true, false, false, true, false, false, false, false];
        let verdicts: Vec<Option<bool>> = results.into_iter().map(|succeeded| thresholds.record(succeeded)).collect();
        let (passed, failed) = (Some(true), Some(false));
        assert_eq!(verdicts, [None, passed, passed, None, None, None, None, None, failed, failed]);
        assert_eq!(ThresholdCounter::new(None, None).record(true), passed);
    }

    #[test]
    fn ports_resolve_by_name_or_number() {
        let ports = test_support::from_value::<Vec<_>>(json!([{"name": "web", "containerPort": 8080}])).unwrap();
        assert_eq!(resolve_port(&IntOrString::String("web".into()), Some(&ports)), Ok(8080));
        assert_eq!(resolve_port(&IntOrString::Int(9), None), Ok(9));
        assert!(resolve_port(&IntOrString::String("x".into()), Some(&ports)).unwrap_err().contains("does not exist"));
        assert!(resolve_port(&IntOrString::Int(70_000), None).unwrap_err().contains("does not exist"));
    }

    #[tokio::test]
    async fn http_and_tcp_probes_report_success_and_failure() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let number = listener.local_addr().unwrap().port();
        let server = runtime::spawn(async move {
            for status_line in ["204 No Content", "503 Busy"] {
                let (mut stream, _) = Acceptor::new(&listener, "the test server").accept().await;
                let mut request = vec![0; 1024];
                let bytes_read = stream.read(&mut request).await.unwrap();
                assert!(String::from_utf8_lossy(&request[..bytes_read]).starts_with("GET /health HTTP/1.1"));
                stream
                    .write_all(format!("HTTP/1.1 {status_line}\r\nContent-Length: 0\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
            }
            Acceptor::new(&listener, "the test server").accept().await;
        });
        let target = Target { container_id: "", pod_ip: "127.0.0.1", ports: None };
        let get = test_support::from_value(json!({"path": "health", "port": number})).unwrap();
        assert_eq!(http_get(&get, &target).await, Ok(()));
        assert_eq!(http_get(&get, &target).await, Err("HTTP probe failed with statuscode: 503".to_owned()));
        let socket = test_support::from_value(json!({"port": number})).unwrap();
        assert_eq!(connect_tcp(&socket, &target).await, Ok(()));
        server.await.unwrap();
        assert!(connect_tcp(&socket, &target).await.unwrap_err().contains("Connection refused"));
    }
}
