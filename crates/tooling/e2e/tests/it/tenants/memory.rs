//! Shapes that are small to send or to store, and would make the server hold much more.

use super::Scene;
use super::client::{Api, CONFIG_MAPS, CRDS, REPLICA_SETS, any_content, crd, workload};
use anyhow::{Result, bail, ensure};
use serde_json::{Map, Value, json};

const BUDGET: &str = "memory budget";

/// A request of 180 kB whose defaults would have 6 GB, on a write and, after a change of the CRD, on a read.
pub(super) fn schema_defaults(scene: &Scene<'_>) -> Result<()> {
    const TABLES: &str = "/apis/example.com/v1/tables";
    let schema = |text: Value| {
        let item = json!({"type": "object", "properties": {"text": text}});
        json!({"type": "object", "properties": {"entries": {"type": "array", "items": item}}})
    };
    let table = |name: &str| json!({"metadata": {"name": name}, "entries": vec![json!({}); 60_000]});
    scene.heavy.create(CRDS, &crd("example.com", "Table", schema(json!({"type": "string"}))))?;
    for name in ["kept", "deleted"] {
        scene.heavy.create(TABLES, &table(name))?;
    }
    let with_default = crd("example.com", "Table", schema(json!({"type": "string", "default": "x".repeat(100_000)})));
    scene.heavy.patch(&format!("{CRDS}/tables.example.com"), &json!({"spec": with_default["spec"]}))?.ok()?;
    scene.heavy.post(TABLES, &table("new"))?.refused(&[413], "default")?;
    scene.heavy.get(TABLES)?.ok()?;
    scene.heavy.delete(&format!("{TABLES}/deleted"))
}

/// A CRD with many patterns, each of which compiles to almost a megabyte.
pub(super) fn patterns(scene: &Scene<'_>) -> Result<()> {
    let property =
        |index| (format!("f{index}"), json!({"type": "string", "pattern": format!("^[\\pL\\pN]{{15}}{index}$")}));
    let properties: Map<String, Value> = (0..2_000).map(property).collect();
    let definition = crd("example.com", "Pattern", json!({"type": "object", "properties": properties}));
    scene.heavy.post(CRDS, &definition)?.refused(&[422], "pattern")
}

/// Concurrent bodies of 3 MB that decode to about a hundred times that size.
pub(super) fn dense_bodies(scene: &Scene<'_>) -> Result<()> {
    scene.heavy.create(CRDS, &crd("example.com", "Dense", any_content()))?;
    let body = format!(r#"{{"metadata":{{"generateName":"x"}},"a":[{}]}}"#, vec![r#"{"a":0}"#; 370_000].join(","));
    let heavy = &scene.heavy;
    let send = || heavy.send("POST", "/apis/example.com/v1/denses", "application/json", body.clone());
    std::thread::scope(|threads| {
        let requests: Vec<_> = (0..8).map(|_| threads.spawn(|| send()?.refused(&[413, 429], ""))).collect();
        requests.into_iter().try_for_each(|request| request.join().expect("the request does not panic"))
    })
}

/// Lists and watches of 20 MB whose clients do not read.
pub(super) fn unread_responses(scene: &Scene<'_>) -> Result<()> {
    for index in 0..20 {
        let config_map = json!({"metadata": {"name": format!("large-{index}")}, "data": {"k": "x".repeat(1_000_000)}});
        scene.heavy.create(CONFIG_MAPS, &config_map)?;
    }
    let heavy = &scene.heavy;
    let open = |path: &str| {
        let connection = heavy.reconnect()?;
        let response = connection.open("GET", path, "application/json", String::new())?;
        ensure!(matches!(response.status().as_u16(), 200 | 429), "{path}: {}", response.status());
        Ok((connection, response))
    };
    let mut unread = Vec::new();
    for path in ["/api/v1/configmaps", "/api/v1/configmaps?watch=true"] {
        let responses: Result<Vec<_>> = std::thread::scope(|threads| {
            let requests: Vec<_> = (0..80).map(|_| threads.spawn(|| open(path))).collect();
            requests.into_iter().map(|request| request.join().expect("the request does not panic")).collect()
        });
        unread.extend(responses?);
    }
    ensure!(unread.iter().any(|(_, response)| response.status() == 429), "no request was refused");
    scene.heavy.delete(&format!("{CONFIG_MAPS}/large-0"))?;
    let metrics = scene.env.root_kubectl().output(&["get", "--raw", "/metrics"])?;
    ensure!(metrics.contains("socialweb_account_memory_bytes"), "the metrics do not show the budgets");
    Ok(())
}

/// ReplicaSets with many small volumes, which the controllers cache, until the account's budget is used up.
pub(super) fn cached_objects(scene: &Scene<'_>) -> Result<()> {
    let volumes: Vec<Value> = (0..3_000).map(|index| json!({"name": format!("v{index}"), "emptyDir": {}})).collect();
    for index in 0..200 {
        let spec = json!({"replicas": 0, "template": {"spec": {"volumes": volumes}}});
        let reply = scene.heavy.post(REPLICA_SETS, &workload(&format!("volumes-{index}"), spec))?;
        if reply.status != 201 {
            ensure!(index > 0, "the first ReplicaSet was refused");
            return reply.refused(&[429], BUDGET);
        }
    }
    bail!("the account has no limit on what the controllers cache")
}

pub(super) fn delete_cached_objects(heavy: &Api) -> Result<()> {
    heavy.delete(&format!("{REPLICA_SETS}/volumes-0"))
}
