//! Rents a VM in Chromium and uses its terminal. The browser's steps are in `tests/interop/console/vm-terminal.ts`.

use anyhow::Result;
use atproto::xrpc::Call;
use e2e::gateway::{outcome, string};
use e2e::interop::run_script;
use e2e::rental::{RentalEnv, is_debian, timeout};
use regex::Regex;
use serde::Deserialize;
use serde_json::{Value, json};

const SECRET: &str = "a-secret-for-the-guest";

/// The output of the script.
#[derive(Deserialize)]
struct Observed {
    /// The offers and answers, as the browser saw them.
    descriptions: Vec<String>,
    /// All records of the tenant and the bidders, from before the release.
    records: Vec<Value>,
}

/// Returns the IP addresses, parts of session descriptions and secrets in the strings of `value`.
fn find_leaks(value: &Value) -> Vec<String> {
    // These are configuration: the URLs of the development servers, from the host and from a VM, and sshd's address.
    let configuration = Regex::new(r"http://(127\.0\.0\.1|10\.0\.2\.2):\d+|--host 127\.0\.0\.1:22\b").unwrap();
    let addresses = r"\b\d{1,3}(\.\d{1,3}){3}\b|\b[0-9a-f]{1,4}::[0-9a-f]|\b([0-9a-f]{3,4}:){3}|[0-9a-f-]{36}\.local";
    let descriptions = "a=ice-|a=fingerprint|candidate:|m=application|replyTo";
    let leak = Regex::new(&format!("{addresses}|{descriptions}|PRIVATE KEY|AGE-SECRET-KEY|{SECRET}")).unwrap();
    let text = value.to_string().replace("\\n", " ");
    leak.find_iter(&configuration.replace_all(&text, "")).map(|found| found.as_str().to_owned()).collect()
}

mod long {
    use super::*;

    #[test]
    fn a_command_typed_in_the_browser_runs_in_the_guest_over_webrtc_and_over_the_relay() -> Result<()> {
        let env = RentalEnv::start(&[])?;
        let repositories: Vec<_> = env.bidders.iter().chain([&env.tenant]).map(|account| &account.did).collect();
        let input = json!({
            "origin": atproto::http::origin(&env.gateway_url),
            "pds": "local",
            "handle": env.tenant.handle,
            "password": env.password,
            "screenshots": format!("{}/console/vm", env!("CARGO_TARGET_TMPDIR")),
            "pdsUrl": env.cli().json("dev status")?["network"]["pds"],
            "repositories": repositories,
            "memory": if is_debian() { "1G" } else { "512M" },
            "disk": "10G",
            "readyTimeoutSeconds": timeout().as_secs(),
            "secret": {"path": "/root/secret", "value": SECRET},
        });
        let Observed { descriptions, records } = serde_json::from_str(&run_script("console/vm-terminal.ts", &input)?)?;

        let of_type = |name: &'static str| {
            let values = records.iter().map(|record| &record["value"]);
            values.filter(move |value| value["$type"].as_str().is_some_and(|nsid| nsid.ends_with(name)))
        };
        for kind in ["offer", "answer"] {
            assert!(of_type(".signalWebRTC").filter(|signal| signal["kind"] == kind).count() >= 2, "{kind}");
        }
        assert_eq!(of_type(".compute.vm").count(), 1);
        for record in &records {
            assert_eq!(find_leaks(record), [""; 0], "{record}");
        }
        // A ticket can encode IP addresses, which the canonical form omits.
        let address = of_type(".onNetwork").find(|report| report["tag"].is_null()).map(|report| &report["address"]);
        let address = string(address.unwrap_or(&Value::Null))?;
        let ticket: links::Ticket = address.parse()?;
        assert!(address.ends_with(&links::Ticket::new(ticket.id(), ticket.relays().cloned()).to_string()));

        // The check finds what the two sessions really exchanged, and the addresses that they use.
        assert_eq!(descriptions.len(), 4);
        let samples = ["10.0.2.15", "127.0.0.1 50000", "http://10.0.2.15:80", "fe80::1", SECRET];
        for text in descriptions.iter().map(String::as_str).chain(samples) {
            assert!(!find_leaks(&json!({"note": text})).is_empty(), "{text}");
        }

        let open = |cookie: &str, name: &str| {
            env.send_as(cookie, &Call::query("computer.socialweb.vm.openTerminal").param("name", name))
        };
        assert_eq!(outcome(&open(&env.sign_in("second.test")?, "box")?), "404 NotFound");
        for (name, cause) in [("box", "has ended"), ("plain", "rented without a terminal")] {
            let body = open(&env.cookie, name)?.body;
            assert!(String::from_utf8_lossy(&body).contains(cause), "{body:?}");
        }
        env.teardown()
    }
}
