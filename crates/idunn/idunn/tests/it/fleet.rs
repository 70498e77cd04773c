//! Tests of the fleet documents: another host's Odin follows them, and the public `cultcache-py` reads them.

use crate::managed_odin::set_up_odin;
use crate::odin::http_get;
use crate::test_env::{IDUNN, TestEnv, deployed_instance_id};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use test_support::{eventually_blocking, reserve_ports};

/// Loads `/fleet.cc` into a typed cache, and requests the desired targets in a CultNet snapshot.
const PYTHON_READER: &str = r#"
import http.client, json, sys
import msgpack
from cultcache_py import CultCache, SingleFileMessagePackBackingStore, define_document_type

def fetch(method, path, body=None):
    connection = http.client.HTTPConnection(sys.argv[1])
    connection.request(method, path, body)
    return connection.getresponse().read()

with open("fleet.cc", "wb") as file:
    file.write(fetch("GET", "/fleet.cc"))
store = SingleFileMessagePackBackingStore("fleet.cc")
types = {
    name: define_document_type(name, payload_encoder=msgpack.packb, payload_decoder=msgpack.unpackb)
    for name in {envelope.type for envelope in store.pull_all()}
}
cache = CultCache.builder().register_registry(list(types.values())).add_generic_store(store).build()
cache.pull_all_backing_stores()
request = {"schemaVersion": "cultnet.snapshot_request.v0", "messageId": "1", "schemaIds": ["idunn.desired_target.v1"]}
response = msgpack.unpackb(fetch("POST", "/cultnet/snapshot", msgpack.packb(request)))
print(json.dumps({
    "desired": cache.get_required(types["idunn.desired_target"], "ledger")[:4],
    "expected": [record[1] for record in cache.get_all(types["idunn.expected_incarnation"])],
    "snapshot": [msgpack.unpackb(document["payload"])[:4] for document in response["documents"]],
    "refusal": fetch("POST", "/cultnet/snapshot", b"nonsense").decode(),
}))
"#;

fn read_with_python(env: &TestEnv, address: SocketAddr) -> Value {
    let packages = Path::new(IDUNN).ancestors().nth(2).unwrap().join("clients/cultcache");
    let mut python = Command::new("python3");
    python.args(["-c", PYTHON_READER, &address.to_string()]).env("PYTHONPATH", &packages).current_dir(env.path(""));
    let output = python.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "this needs `pip install --target {packages:?} cultcache-py`: {errors}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn another_hosts_odin_and_cultcache_py_follow_the_fleet() {
    let north = TestEnv::with_ledger();
    let address = SocketAddr::from(([127, 0, 0, 1], reserve_ports(1)));
    north.start_daemon_with(&[("IDUNN_LISTEN", address.to_string())]);
    north.run_ok(&["up", "ledger"]);
    let read = read_with_python(&north, address);
    let desired = json!(["idunn.desired_target.v1", "ledger", "service", true]);
    assert_eq!(
        [&read["desired"], &read["snapshot"], &read["expected"]],
        [&desired, &json!([desired]), &json!(["ledger"])]
    );
    assert!(read["refusal"].as_str().unwrap().starts_with("post a cultnet"));

    let published: Value = serde_json::from_str(&http_get(address, "/fleet.json")).unwrap();
    let south = TestEnv::new(reserve_ports(1));
    let odin = set_up_odin(&south);
    let hosts = format!("{address}={} rudp://{address}={}", published["identity"].as_str().unwrap(), "0".repeat(64));
    south.append("etc/idunn/bindings/odin.toml", &format!("workload.environment.ODIN_FOLLOW = '{hosts}'"));
    south.run_ok(&["up", "odin"]);
    let wait_for = |description, is_expected: &dyn Fn(&Value) -> bool| {
        eventually_blocking(description, || {
            let hosts = serde_json::from_str::<Value>(&http_get(odin, "/hosts.json")).unwrap()["hosts"].take();
            if is_expected(&hosts) { Ok(hosts) } else { Err(hosts) }
        })
    };
    let instance = deployed_instance_id(&north.target_status("ledger"));
    let hosts = wait_for("both hosts", &|hosts| {
        hosts[0]["fleet"]["expected"][0]["instance"] == instance
            && hosts[1]["error"].to_string().contains("another identity")
    });
    assert!(hosts[1]["fleet"].is_null(), "{hosts}");

    north.run_ok(&["down", "ledger"]);
    wait_for("the stopped target", &|hosts| {
        hosts[0]["fleet"]["desired"][0]["should_run"] == false && hosts[0]["fleet"]["expected"] == json!([])
    });
    north.kill_daemon();
    let hosts = wait_for("the outage", &|hosts| hosts[0]["error"].is_string());
    assert_eq!(hosts[0]["fleet"]["desired"][0]["target"], "ledger");
}
