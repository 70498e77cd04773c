//! The registry of the operator account, to which the local commands push.

use super::*;
use crate::copies::expect_error;
use e2e::simulated_images::{self, PULL_LABEL};
use e2e::{IMAGE, Kubectl, archive_with_script};
use futures_util::FutureExt as _;
use parking_lot::Mutex;

/// The failed pulls of all simulated nodes.
static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs a local command, whose arguments have no spaces.
fn run(env: &TestEnv, line: &str) -> Result<String> {
    env.run(&line.split(' ').collect::<Vec<_>>())
}

/// Deploys to the cluster `shop`, and returns the image of the release.
fn deploy(env: &TestEnv, source: &str) -> Result<String> {
    let output = run(env, &format!("deploy {source} --name shop --port 80 --no-wait -o=json"))?;
    string(&serde_json::from_str::<Value>(&output)?["image"])
}

/// Loads an archive of [`IMAGE`] into the cluster `shop`, and returns the image that new Pods get.
fn load(env: &TestEnv, script: &str) -> Result<String> {
    run(env, &format!("cluster load shop {}", archive_with_script(env.directory(), script)?.display()))?;
    let kubectl = env.kubectl("shop")?;
    let mut loaded = String::new();
    until("the policy", WAIT_TIMEOUT, || {
        let output = "--output=jsonpath={.spec.containers[0].image}";
        loaded = kubectl.output(&["run", "job", "--image", IMAGE, "--dry-run=server", output])?;
        Ok(loaded.contains("@sha256:"))
    })?;
    Ok(loaded.trim().to_owned())
}

/// Creates a Deployment whose simulated node pulls the image.
fn create_puller(kubectl: &Kubectl, name: &str, image: &str) -> Result<()> {
    let labels = json!({"app": name, PULL_LABEL: "true"});
    let pod = json!({"containers": [{"name": "main", "image": image, "command": ["sleep", "infinity"]}]});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&deployment.to_string())
}

fn expect_pull(kubectl: &Kubectl, name: &str, image: &str) -> Result<()> {
    create_puller(kubectl, name, image)?;
    kubectl.until(&format!("deployment/{name}"), |deployment| deployment["status"]["readyReplicas"] == 1)
}

#[test]
fn only_the_operators_clusters_pull_its_uploaded_images() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &["--account-max-volume-size=1Mi"])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let env = &gateway.env;
    env.simulator()?.set_image_resolver(|client, node, pod| {
        let resolved = simulated_images::resolve(client, node, pod);
        async { resolved.await.inspect_err(|error| FAILURES.lock().push(error.to_string())) }.boxed()
    });
    // The image exceeds the limit of the other accounts.
    let deployed = deploy(env, &create_archive(env, "web", 1)?.display().to_string())?;
    let loaded = load(env, "true")?;
    cli.output("cluster create thief")?;
    let own = env.kubectl("shop")?;
    let foreign = cli.kubectl("thief.kubeconfig", "thief")?;
    for (name, image) in [("deployed", &deployed), ("loaded", &loaded)] {
        ensure!(image.starts_with(&format!("{OWN_REGISTRY_HOST}/")), "{image}");
        expect_pull(&own, name, image)?;
        create_puller(&foreign, name, image)?;
        let is_refusal = |failure: &String| failure.contains(image) && failure.contains("account: not found");
        until("the refusal of the pull", WAIT_TIMEOUT, || Ok(FAILURES.lock().iter().any(is_refusal)))?;
    }
    assert_eq!(cli.json("registry list")?["images"], json!([]));
    // Every account can use an imported image.
    let stored: Vec<Value> = serde_json::from_str(&run(env, "admin image list -o=json")?)?;
    ensure!(stored.iter().all(|image| image["source"] == "pulled" || image["name"] == IMAGE), "{stored:?}");

    let archive = env.directory().join("shop.cluster").display().to_string();
    run(env, &format!("cluster export shop {archive}"))?;
    let import = cli.run(&format!("cluster import {archive} copy --stopped --default-settings"))?;
    let notes = import.errors.clone();
    import.ok()?;
    ensure!(notes.contains(&deployed) && notes.contains(&loaded) && notes.contains("push its image"), "{notes}");

    cli.output("cluster delete copy")?;
    cli.output("cluster delete thief")?;
    run(env, "cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn the_operator_pushes_without_a_login_and_keeps_the_images_in_use() -> Result<()> {
    let backups = BackupDirectory::new()?;
    let gateway = GatewayEnv::connect(TestEnv::simulated(&[&backups.flag(), "--backup-interval=0"])?)?;
    let env = &gateway.env;
    let host = host(&gateway);
    expect_error(run(env, "registry install-helper --local"), "registry token create")?;
    ensure!(run(env, "registry list")?.contains(&format!("push to {host}/NAME")), "the list does not name the host");

    let token = run(env, "registry token create docker")?;
    let archive = create_archive(env, "web", 1)?;
    let cli = e2e::Cli::new(Artifacts::from_environment()?)?;
    let clients = Clients::new(&cli, &gateway);
    clients.skopeo(&format!("login --tls-verify=false --username=token --password={} {host}", token.trim())).ok()?;
    let push = format!("copy docker-archive:web.docker docker://{host}/web:1");
    clients.skopeo(&push).ok()?;
    run(env, "registry token revoke docker")?;
    clients.skopeo(&push).expect_error("auth")?;
    let pushed = run(env, &format!("registry push {} {host}/unused:1", archive.display()))?;
    ensure!(pushed.starts_with(&format!("{OWN_REGISTRY_HOST}/unused@sha256:")), "{pushed}");

    // The gateway's port is in no release.
    let first = deploy(env, &format!("{host}/web:1 --from registry"))?;
    ensure!(first.starts_with(&format!("{OWN_REGISTRY_HOST}/web:1@sha256:")), "{first}");
    deploy(env, &archive_with_script(env.directory(), "second")?.display().to_string())?;
    load(env, "loaded")?;
    let repositories = ["web", "shop", "socialweb-test/busybox"];
    for repository in repositories {
        expect_error(run(env, &format!("registry remove {repository}")), "in use by")?;
    }
    run(env, &format!("registry remove {host}/unused"))?;
    let count = || anyhow::Ok(run(env, "registry list")?.matches(OWN_REGISTRY_HOST).count());
    assert_eq!(count()?, 3);

    back_up(env)?;
    run(env, "cluster delete shop")?;
    for repository in repositories {
        run(env, &format!("registry remove {repository}"))?;
    }
    assert_eq!(file_sizes(env, "blobs"), [0; 0]);
    run(env, "cluster restore shop --in-place")?;
    assert_eq!(count()?, 3);
    run(env, "cluster delete shop")?;
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_restored_server_runs_the_operators_images_at_another_url() -> Result<()> {
        let original = GatewayEnv::connect(TestEnv::simulated(&[])?)?;
        let env = &original.env;
        let image = deploy(env, &create_archive(env, "web", 1)?.display().to_string())?;
        let backup = env.directory().join("server.backup").display().to_string();
        let key_flag = format!("--encryption-key-file={}", env.directory().join("state/encryption.key").display());
        run(env, &format!("admin backup {backup}"))?;

        let mut copy = TestEnv::without_server(Artifacts::from_environment()?, &[&key_flag])?;
        copy.set_mode(Mode::InProcess)?;
        run(&copy, &format!("admin restore --replace {backup} {key_flag}"))?;
        copy.start()?;
        let copy = GatewayEnv::connect(copy)?;
        assert_ne!(copy.url, original.url);
        expect_pull(&copy.env.kubectl("shop")?, "puller", &image)?;

        let blobs = env.directory().join("state/clusters/root/registry/blobs");
        fs::remove_file(fs::read_dir(blobs)?.next().context("the registry has no blob")??.path())?;
        expect_error(run(env, &format!("admin backup {backup}.2")), "clusters/root/registry/blobs/")?;
        expect_error(run(env, "admin missing-files"), "clusters/root/registry/blobs/")?;
        for gateway in [copy, original] {
            run(&gateway.env, "cluster delete shop")?;
            gateway.env.teardown()?;
        }
        Ok(())
    }
}
