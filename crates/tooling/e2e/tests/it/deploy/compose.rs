//! Deploys the Compose project in `shop/` on VMs through a gateway, with the real Compose and with Podman as the builder.

use super::site;
use crate::pipelines::under_requests;
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Cli, CommandOutput, DebianImage, Kubectl, Mode, WAIT_TIMEOUT, until};
use jiff::Timestamp;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const PROJECT_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/deploy/shop");
const PASSWORD: &str = "password-of-the-shop";
/// The services that keep running.
const APPS: [&str; 5] = ["cache", "db", "nginx", "web", "worker"];
/// Covers the build, the uploads and the default of `--timeout`.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(1200);

/// Podman with private storage.
struct Podman {
    variables: [(&'static str, OsString); 3],
    _directory: TempDir,
}

impl Podman {
    fn with_base_images() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let root = directory.path().display();
        let storage_file = directory.path().join("storage.conf");
        let storage = format!("[storage]\ndriver = 'vfs'\ngraphroot = '{root}/root'\nrunroot = '{root}/run'");
        fs::write(&storage_file, storage)?;
        let engine_file = directory.path().join("engine.conf");
        let settings = "lock_type = 'file'\nevents_logger = 'none'\ncgroup_manager = 'cgroupfs'";
        fs::write(&engine_file, format!("[engine]\ntmp_dir = '{root}/tmp'\n{settings}"))?;
        // This `docker` hides the host's, whose daemon a test must not use.
        symlink("/bin/false", directory.path().join("docker"))?;
        let path = format!("{root}:{}:/usr/sbin", std::env::var("PATH")?);
        let variables = [
            ("CONTAINERS_STORAGE_CONF", storage_file.into()),
            ("CONTAINERS_CONF", engine_file.into()),
            ("PATH", path.into()),
        ];
        let podman = Self { variables, _directory: directory };

        let cache_dir = DebianImage::cache_dir()?;
        let postgres = DebianImage::POSTGRES.trimmed().build_layer(&cache_dir)?;
        podman.import("postgres", &postgres, &["USER postgres", "EXPOSE 5432", "STOPSIGNAL SIGINT"])?;
        let stack = DebianImage::PYTHON_STACK.build_layer(&cache_dir)?;
        podman.import("python", &stack, &[])?;
        podman.import("nginx", &stack, &[r#"CMD ["nginx"]"#, "EXPOSE 80"])?;
        podman.import("redis", &stack, &[r#"ENTRYPOINT ["redis-server"]"#, "EXPOSE 6379", "VOLUME /data"])?;
        Ok(podman)
    }

    fn import(&self, name: &str, layer: &Path, instructions: &[&str]) -> Result<()> {
        let mut command = Command::new("podman");
        command.envs(self.variables.clone()).args(["import", "--change", "ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin"]);
        for instruction in instructions {
            command.arg("--change").arg(instruction);
        }
        Cli::run_command(command.arg(layer).arg(format!("localhost/debian-{name}:1")))?.ok().map(drop)
    }
}

/// A copy of the project in the home directory of a user who is logged in.
struct Shop {
    fixture: Fixture,
    podman: Podman,
}

impl Shop {
    fn new() -> Result<Self> {
        let podman = Podman::with_base_images()?;
        // After the hold, the scaler would move Pods to release a node, and the test counts new Pods.
        let fixture = Fixture::with_mode(Mode::Vms, &[LISTEN_FLAG, "--wake-timeout=7m", "--hold=1h"])?;
        Cli::run_command(Command::new("cp").args(["-R", PROJECT_DIRECTORY]).arg(fixture.cli.home()))?.ok()?;
        fs::write(fixture.cli.home().join("shop/.env"), format!("DB_PASSWORD={PASSWORD}\n"))?;
        Ok(Self { fixture, podman })
    }

    fn deploy(&self, flags: &str) -> Result<CommandOutput> {
        let mut command = self.fixture.cli.command(&format!("deploy ./shop {flags}"));
        let result = Cli::run_command_within(command.envs(self.podman.variables.clone()), DEPLOY_TIMEOUT)?;
        eprintln!("--- deploy ./shop {flags}\n{}", result.errors);
        Ok(result)
    }

    fn edit(&self, file: &str, old: &str, new: &str) -> Result<()> {
        let path = self.fixture.cli.home().join("shop/app").join(file);
        let text = fs::read_to_string(&path)?;
        ensure!(text.contains(old), "{file} lacks {old:?}");
        Ok(fs::write(path, text.replace(old, new))?)
    }

    fn kubectl(&self, cluster: &str) -> Result<Kubectl> {
        let gateway = &self.fixture.gateway;
        Ok(gateway.cluster(&gateway.sign_in("first.test")?, cluster)?.0)
    }
}

/// Waits until each app has one Pod, which is ready. Fails if a container has restarted.
fn ready_pods(kubectl: &Kubectl) -> Result<BTreeMap<String, Value>> {
    let selector = format!("--selector=app.kubernetes.io/name in ({})", APPS.join(","));
    let mut ready = BTreeMap::new();
    until("one ready Pod of each app", WAIT_TIMEOUT, || {
        let mut pods = kubectl.list(&["pods", &selector])?;
        pods.retain(|pod| pod["metadata"]["ownerReferences"][0]["kind"] == "ReplicaSet");
        ready.clear();
        for pod in &pods {
            let app = string(&pod["metadata"]["labels"]["app.kubernetes.io/name"])?;
            let container = &pod["status"]["containerStatuses"][0];
            ensure!(container["restartCount"].as_u64().unwrap_or(0) == 0, "{app} has restarted: {container}");
            if container["ready"] == true {
                ready.insert(app, pod.clone());
            }
        }
        Ok(pods.len() == APPS.len() && ready.len() == APPS.len())
    })?;
    Ok(ready)
}

/// Runs `work`, and requires that it replaces the Pods of exactly the apps in `expected`.
fn expect_new_pods(kubectl: &Kubectl, expected: &[&str], work: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = ready_pods(kubectl)?;
    work()?;
    let after = ready_pods(kubectl)?;
    let mut replaced = APPS.to_vec();
    replaced.retain(|app| before[*app]["metadata"]["uid"] != after[*app]["metadata"]["uid"]);
    ensure!(replaced == expected, "{replaced:?} have new Pods, instead of {expected:?}");
    Ok(())
}

fn expect_migration_line(result: &CommandOutput, text: &str) -> Result<()> {
    let mut lines = result.errors.lines().filter_map(|line| line.split_once('|'));
    let is_shown = lines.any(|(name, line)| name.trim() == "migrate" && line.contains(text));
    ensure!(is_shown, "the migration has not printed {text:?}: {}", result.errors);
    Ok(())
}

fn check_objects_and_commands(cli: &Cli, kubectl: &Kubectl) -> Result<()> {
    assert_eq!(kubectl.names(&["ingresses"])?, ["ingress.networking.k8s.io/nginx"]);
    for service in kubectl.list(&["services"])? {
        assert_eq!(service["spec"]["type"], "ClusterIP", "{service}");
    }
    let objects = kubectl.output(&["get", "deployments,replicasets,jobs,pods,configmaps", "--output=json"])?;
    ensure!(!objects.contains(PASSWORD), "a variable is stored outside a Secret");

    assert_eq!(cli.output("app exec web --cluster shop -- id -un")?, "nobody\n");
    let log = cli.output("app logs worker --cluster shop")?;
    ensure!(log.contains("worker of version 1"), "{log}");
    let mut command = cli.command("app run web --cluster shop -- sh -c");
    let run = Cli::run_command(command.arg("python3 shop.py summary; exit 7"))?;
    ensure!(run.status.code() == Some(7) && run.output.contains("stored [tea]"), "{run:?}");
    Ok(())
}

fn check_releases(shop: &Shop, kubectl: &Kubectl, site: &Site) -> Result<()> {
    expect_new_pods(kubectl, &[], || {
        let started_at = Instant::now();
        shop.deploy("")?.ok()?;
        eprintln!("an unchanged run took {:.1?}, including its cached build", started_at.elapsed());
        Ok(())
    })?;

    // nginx keeps its Pod, and so the address that it has resolved for `web`.
    shop.edit("shop.py", "version 1", "version 2")?;
    expect_new_pods(kubectl, &["web", "worker"], || shop.deploy("")?.ok().map(drop))?;
    site.expect("/version", 200, "version 2")?;

    shop.edit("shop.py", "version 2", "version 3")?;
    shop.edit("schema.sql", "item text", "item, text,")?;
    let fail_migration = || {
        let failed = shop.deploy("")?;
        ensure!(failed.status.code() == Some(1), "{failed:?}");
        expect_migration_line(&failed, "syntax error")
    };
    expect_new_pods(kubectl, &[], || under_requests(site, "stored [tea]", fail_migration))?;
    site.expect("/version", 200, "version 2")?;
    shop.edit("schema.sql", "item, text,", "item text")
}

/// `stored` comes from PostgreSQL's named volume, and `received` from the volume that only Redis's image declares.
fn check_sleep(cli: &Cli, kubectl: &Kubectl, site: &Site) -> Result<()> {
    expect_new_pods(kubectl, &APPS, || {
        cli.output("cluster update shop --sleep-mode stop")?;
        cli.output("cluster sleep shop")?;
        until("the release of the nodes", WAIT_TIMEOUT, || Ok(kubectl.list(&["nodes"])?.is_empty()))?;
        let requested_at = Timestamp::now();
        site.expect("/", 200, "stored [tea], received 1")?;
        print_wake_times(kubectl, requested_at)
    })?;
    site.expect("/version", 200, "version 2")?;

    expect_new_pods(kubectl, &[], || {
        cli.output("cluster update shop --sleep-mode suspend")?;
        cli.output("cluster sleep shop")?;
        site.put("/", "milk")?;
        site.wait_for("/", 200, "stored [tea,milk], received 2")
    })
}

fn print_wake_times(kubectl: &Kubectl, requested_at: Timestamp) -> Result<()> {
    eprintln!("a wake in the mode stop took {:.1} s", Timestamp::now().duration_since(requested_at).as_secs_f64());
    let seconds = |time: &Value| anyhow::Ok(string(time)?.parse::<Timestamp>()?.as_second() - requested_at.as_second());
    for (app, pod) in ready_pods(kubectl)? {
        let status = &pod["status"];
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let condition = conditions.find(|condition| condition["type"] == "Ready").context("no condition Ready")?;
        let accepted = seconds(&status["startTime"])?;
        let started = seconds(&status["containerStatuses"][0]["state"]["running"]["startedAt"])?;
        let ready = seconds(&condition["lastTransitionTime"])?;
        eprintln!("  {app}: on its node at {accepted} s, started at {started} s, ready at {ready} s");
    }
    Ok(())
}

fn check_preview(shop: &Shop, source: &Site) -> Result<()> {
    let preview = site(&shop.deploy("--cluster pr-1 --fork-of shop --access public")?.ok()?)?;
    assert_ne!(preview.host, source.host);
    ready_pods(&shop.kubectl("pr-1")?)?;
    preview.expect("/version", 200, "version 3")?;
    preview.expect("/url", 200, &format!("://{}", preview.host))?;
    preview.put("/", "jam")?;
    preview.wait_for("/", 200, "stored [tea,milk,jam], received 3")?;
    source.expect("/", 200, "stored [tea,milk], received 2")?;
    source.expect("/version", 200, "version 2")
}

mod long {
    use super::*;

    #[test]
    fn a_project_keeps_its_data_in_releases_sleeps_and_a_preview() -> Result<()> {
        let shop = Shop::new()?;
        let cli = &shop.fixture.cli;
        let deployed = shop.deploy("")?;
        expect_migration_line(&deployed, "migrated to version 1")?;
        let site = site(&deployed.ok()?)?;
        site.expect("/url", 200, &format!("://{}", site.host))?;
        site.put("/", "tea")?;
        site.wait_for("/", 200, "stored [tea], received 1")?;

        let kubectl = shop.kubectl("shop")?;
        let events = || kubectl.output(&["events"]).unwrap_or_default();
        check_objects_and_commands(cli, &kubectl).with_context(events)?;
        check_releases(&shop, &kubectl, &site).with_context(events)?;
        check_sleep(cli, &kubectl, &site).with_context(events)?;
        check_preview(&shop, &site)?;
        cli.output("cluster delete pr-1 --yes")?;
        cli.output("cluster delete shop --yes")?;
        shop.fixture.gateway.env.teardown()
    }
}
