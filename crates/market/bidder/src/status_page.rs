//! Serves a read-only page with the bidder's status and VMs, for the operator on the bidder's own host.
//!
//! The page has no scripts and needs no sign-in. It therefore omits the link of the sign-in page, which has a secret.

use crate::{Bidder, Phase, REQUESTER_HANDLE, Status, VmKind, VmStatus, http_server};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use jiff::Timestamp;
use market_protocol::bidder::Usage;
use runtime::TaskSet;
use std::sync::Arc;
use tokio::net::TcpListener;

const STYLE: &str = include_str!("status_page.css");
const HEADERS: [(&str, &str); 4] = [
    ("content-security-policy", "default-src 'none'; style-src 'self'; base-uri 'none'; frame-ancestors 'none'"),
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

/// A row of the table of VMs.
struct Vm {
    status: VmStatus,
    requester_handle: Option<String>,
    expires_at: Option<Timestamp>,
}

impl Bidder {
    /// Serves the status page on `listener`, which must be bound to a loopback address, until the shutdown.
    pub fn serve_status_page(self: &Arc<Self>, listener: TcpListener, tasks: &mut TaskSet) {
        let style = || async { ([(header::CONTENT_TYPE, "text/css; charset=utf-8")], STYLE) };
        let router = Router::new().route("/", get(serve)).route("/style.css", get(style)).with_state(self.clone());
        http_server::spawn(tasks, &self.options.drain, "status page", listener, router);
    }
}

async fn serve(State(bidder): State<Arc<Bidder>>, headers: HeaderMap) -> Response {
    if !has_loopback_host(&headers) {
        return (StatusCode::MISDIRECTED_REQUEST, "open this page at 127.0.0.1 or localhost\n").into_response();
    }
    let vms = list_vms(&bidder).await;
    let page = render(&bidder.status().await, &bidder.bids.usage(), &vms, Timestamp::now());
    (HEADERS, Html(page)).into_response()
}

/// Rejects other host names, which prevents DNS rebinding. Any port is accepted, for SSH tunnels.
fn has_loopback_host(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    matches!(name, "127.0.0.1" | "localhost")
}

async fn list_vms(bidder: &Bidder) -> Vec<Vm> {
    // The objects only add the handles.
    let objects = bidder.vm_objects.list().await.unwrap_or_default();
    let mut vms = Vec::new();
    for bid in bidder.bids.list() {
        let Some(status) = VmStatus::of(&bid.state) else { continue };
        let object = objects.iter().find(|object| object.name == status.name);
        let requester_handle = object.and_then(|object| object.annotations.get(REQUESTER_HANDLE).cloned());
        vms.push(Vm { status, requester_handle, expires_at: bid.state.contract_expires_at() });
    }
    vms
}

fn render(status: &Status, usage: &Usage, vms: &[Vm], now: Timestamp) -> String {
    let name = escape(status.handle.as_ref().map_or(status.did.as_str(), |handle| handle.as_str()));
    let (class, phase) = match status.phase {
        Phase::Ready => ("good", "Ready"),
        Phase::Starting => ("neutral", "Starting"),
        Phase::Suspended => ("neutral", "Suspended"),
        Phase::SignInRequired => ("bad", "Sign-in required"),
        Phase::Unavailable => ("bad", "Unavailable"),
    };
    // In this state, the message has the sign-in link, which is secret.
    let has_link = matches!(status.phase, Phase::SignInRequired) && status.sign_in_url.is_some();
    let message = if has_link { "run `bidder sign-in`".to_owned() } else { status.message.clone() };
    let message = if message.is_empty() { message } else { format!("<p class=\"notice\">{}</p>", escape(&message)) };
    let operators: Vec<&str> = status.operators.iter().map(|operator| operator.as_str()).collect();
    let operators = if operators.is_empty() { "none".to_owned() } else { escape(&operators.join(", ")) };
    let (reserved, capacity) = (usage.reserved, status.capacity);
    let meters = [
        meter("CPUs", reserved.cpus, capacity.cpus, ""),
        meter("Memory", reserved.memory_mib, capacity.memory_mib, " MiB"),
        meter("Disk", reserved.disk_mib, capacity.disk_mib, " MiB"),
    ];
    format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{phase}: bidder {name}</title>
<link rel="stylesheet" href="/style.css">
</head>
<body>
<main>
<h1>Bidder {name} <span class="badge {class}">{phase}</span></h1>
{message}
<dl>
<dt>Account</dt><dd>{did}</dd>
<dt>Operators</dt><dd>{operators}</dd>
<dt>Policy</dt><dd>{policy}</dd>
<dt>Open bids</dt><dd>{open_bids}</dd>
</dl>
<h2>Capacity</h2>
<dl>{meters}</dl>
<h2>VMs</h2>
{vms}
<p>As of {now:.0}. <a href="/">Reload</a></p>
</main>
</body>
</html>
"#,
        did = escape(status.did.as_str()),
        policy = escape(&status.policy),
        open_bids = usage.open_bids,
        meters = meters.concat(),
        vms = render_vms(vms),
    )
}

fn meter(label: &str, used: u32, total: u32, unit: &str) -> String {
    format!(
        r#"<dt>{label}</dt><dd><meter aria-label="{label}" value="{used}" max="{total}"></meter> {used} of {total}{unit} rented</dd>"#
    )
}

fn render_vms(vms: &[Vm]) -> String {
    if vms.is_empty() {
        return "<p>No VM is rented.</p>".to_owned();
    }
    let render_row = |Vm { status, requester_handle, expires_at }: &Vm| {
        let cells = [
            status.name.clone(),
            status.phase.clone(),
            if status.kind == VmKind::Node { "Node" } else { "Plain VM" }.to_owned(),
            requester_handle.clone().unwrap_or_else(|| status.requester.to_string()),
            status.resources.cpus.to_string(),
            format!("{} MiB", status.resources.memory_mib),
            format!("{} MiB", status.resources.disk_mib),
            expires_at.map_or_else(|| "never".to_owned(), |time| format!("{time:.0}")),
        ];
        format!("<tr>{}</tr>", cells.map(|cell| format!("<td>{}</td>", escape(&cell))).concat())
    };
    let headings = ["VM", "Phase", "Kind", "Requester", "CPUs", "Memory", "Disk", "Expires"];
    format!(
        r#"<div class="scroll" role="region" aria-label="VMs" tabindex="0"><table><thead><tr>{}</tr></thead><tbody>{}</tbody></table></div>"#,
        headings.map(|heading| format!("<th>{heading}</th>")).concat(),
        vms.iter().map(render_row).collect::<String>(),
    )
}

/// Escapes the content of an element.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use market_protocol::records::Resources;

    #[test]
    fn the_page_has_neither_foreign_markup_nor_the_sign_in_link() {
        let (did, url): (atproto::Did, _) = ("did:web:a.test".parse().unwrap(), "https://a.test/sign-in?secret");
        let resources = Resources { cpus: 2, memory_mib: 512, disk_mib: 1024 };
        let mut status = Status {
            did: did.clone(),
            handle: None,
            role: "bidder".into(),
            phase: Phase::SignInRequired,
            message: format!("sign in at {url}"),
            suspended: false,
            capacity: resources,
            policy: "<script>".into(),
            operators: Default::default(),
            ticket: String::new(),
            sign_in_url: url.parse().ok(),
        };
        let (name, phase, kind) = ("vm1".to_owned(), "Running".to_owned(), VmKind::Node);
        let vm = VmStatus { name, bid: String::new(), kind, phase, requester: did, resources };
        let vm = Vm { status: vm, requester_handle: Some("<script>".into()), expires_at: None };
        let vms = [vm];
        let usage = Usage { reserved: resources, open_bids: 0 };
        let page = render(&status, &usage, &vms, Timestamp::UNIX_EPOCH);
        assert!(page.contains("bidder sign-in") && !page.contains("secret"), "{page}");
        status.phase = Phase::Unavailable;
        status.message = "<script>".into();
        let page = render(&status, &usage, &vms, Timestamp::UNIX_EPOCH);
        assert_eq!(page.matches("&lt;script&gt;").count(), 3);
        assert!(!page.contains("<script") && !page.contains("secret"), "{page}");
        assert!(page.contains("<td>vm1</td>") && page.contains("2 of 2 rented"), "{page}");
    }
}
