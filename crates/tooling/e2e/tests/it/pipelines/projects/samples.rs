//! Translates the public Compose files in `../shared/oracle/compose`, and is skipped without them.

use anyhow::{Context, Result, ensure};
use e2e::ingress::LISTEN_FLAG;
use e2e::{Artifacts, Cli, TestEnv};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../shared/oracle/compose");
/// The samples that cannot work in a cluster, and a part of each refusal.
const REFUSED: [(&str, &str); 3] =
    [("pihole-cloudflared-DoH", "address"), ("portainer", "docker.sock"), ("wasmedge-mysql-nginx", "runtime")];
/// The files that the samples mount.
const STAND_INS: [&str; 12] = [
    "angular/package.json",
    "backend/package-lock.json",
    "backend/package.json",
    "backend/src/index.js",
    "db/password.txt",
    "frontend/src/index.js",
    "grafana/datasource.yml",
    "logstash/nginx.log",
    "logstash/pipeline/logstash-nginx.config",
    "prometheus/prometheus.yml",
    "proxy/nginx.conf",
    "vuejs/package.json",
];

fn copy_with_stand_ins(sample: &Path, copy: &Path) -> Result<()> {
    for path in STAND_INS.map(|name| copy.join(name)) {
        fs::create_dir_all(path.parent().unwrap())?;
        fs::write(path, "stand-in\n")?;
    }
    for entry in fs::read_dir(sample)? {
        let entry = entry?;
        fs::copy(entry.path(), copy.join(entry.file_name()))?;
    }
    Ok(())
}

#[test]
fn each_sample_gives_valid_objects_and_publishes_no_database_or_is_refused() -> Result<()> {
    if !Path::new(SAMPLES).exists() {
        test_support::skip!("{SAMPLES} is absent");
    }
    let env = TestEnv::simulated(&[LISTEN_FLAG])?;
    let kubectl = env.cluster("samples", &[])?;
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let state = env.directory().join("state");
    let mut translated = 0;
    let mut published = BTreeSet::new();
    for entry in fs::read_dir(SAMPLES)? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap();
        if !entry.path().is_dir() {
            continue;
        }
        copy_with_stand_ins(&entry.path(), &cli.home().join(&name))?;
        let run = cli.run(&format!("--state {} --output json deploy ./{name} --dry-run", state.display()))?;
        if let Some((_, cause)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
            run.expect_error(cause)?;
            continue;
        }
        let manifests = run.ok()?;
        kubectl.run_with(&["create", "--dry-run=server", "--filename=-"], &manifests)?.ok().context(name)?;
        let list: Value = serde_json::from_str(&manifests)?;
        let ingresses = list["items"].as_array().into_iter().flatten().filter(|object| object["kind"] == "Ingress");
        published.extend(ingresses.map(|ingress| ingress["metadata"]["name"].as_str().unwrap().to_owned()));
        translated += 1;
    }
    assert_eq!(translated, 17);
    let stores = ["db", "elasticsearch", "kibana", "logstash", "prometheus", "redis"];
    ensure!(published.contains("wordpress") && stores.iter().all(|name| !published.contains(*name)), "{published:?}");
    env.teardown()
}
