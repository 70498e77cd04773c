//! Images from a real registry and from archives, on real nodes.

mod servers;

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, IMAGE, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use servers::Gateway;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;

const BUSYBOX: &str = "mkdir bin; cp /bin/busybox bin; for name in sh cat; do ln -s busybox bin/$name; done; touch old";

fn shell(directory: &Path, script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// Creates a layer with the files that a script writes. They belong to user 1000.
fn layer(env: &TestEnv, name: &str, script: &str) -> Result<PathBuf> {
    shell(env.directory(), &format!("mkdir {name}; cd {name}; {script}; tar -cf ../{name}.tar --owner=:1000 ."))?;
    Ok(env.directory().join(format!("{name}.tar")))
}

/// Pushes an image whose container prints `name`.
fn push_greeter(env: &TestEnv, registry: &Registry, name: &str) -> Result<String> {
    let layer = layer(env, name, &format!("{BUSYBOX}; echo {name} > name"))?;
    registry.push(&format!("{name}:1"), &[&layer], &json!({"Cmd": ["cat", "/name"]}))
}

fn cluster(env: &TestEnv, registry: &Registry, name: &str) -> Result<Kubectl> {
    let kubectl = env.cluster(name, &[])?;
    registry.create_secret(&kubectl, "valid")?;
    create_secret(&kubectl, "stale", registry.address(), "stale")?;
    Ok(kubectl)
}

fn create_secret(kubectl: &Kubectl, name: &str, server: &str, password: &str) -> Result<()> {
    let login = ["--docker-server", server, "--docker-username", Registry::USER, "--docker-password", password];
    kubectl.run_ok(&[&["create", "secret", "docker-registry", name], &login[..]].concat())
}

fn create_pod(kubectl: &Kubectl, name: &str, mut container: Value) -> Result<()> {
    container["name"] = "main".into();
    let secrets = ["stale", "valid", "gateway"].map(|name| json!({"name": name}));
    let spec = json!({"containers": [container], "restartPolicy": "Never", "imagePullSecrets": secrets});
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string())
}

fn expect_output(kubectl: &Kubectl, pod: &str, expected: &str) -> Result<()> {
    kubectl
        .until(&format!("pod/{pod}"), |pod| matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")))?;
    let output = kubectl.output(&["logs", pod])?;
    ensure!(output.trim() == expected, "{pod} printed {output:?}: {}", kubectl.get(&format!("pod/{pod}"))?["status"]);
    Ok(())
}

fn expect_event(kubectl: &Kubectl, pod: &str, reason: &str, text: &str) -> Result<()> {
    let (selector, mut events) = (format!("--field-selector=involvedObject.name={pod}"), String::new());
    until(&format!("a {reason} Event with {text:?}"), WAIT_TIMEOUT, || {
        events = kubectl.output(&["get", "events", &selector])?;
        Ok(events.lines().any(|line| line.contains(reason) && line.contains(text)))
    })
    .context(events)
}

fn finish(env: TestEnv, clusters: &[&str]) -> Result<()> {
    for cluster in clusters {
        env.run(&["cluster", "delete", cluster])?;
    }
    env.wait_for_no_machines()?;
    env.teardown()
}

#[test]
fn a_private_image_larger_than_the_node_is_downloaded_once() -> Result<()> {
    let registry = Registry::start()?;
    let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
    let large = layer(&env, "large", &format!("{BUSYBOX}; truncate -s 520M large; printf end >> large"))?;
    let image = registry.push("large:1", &[&large], &json!({"Cmd": ["busybox", "tail", "-c3", "/large"]}))?;
    let owner = cluster(&env, &registry, "owner")?;
    create_pod(&owner, "first", json!({"image": image}))?;
    expect_output(&owner, "first", "end")?;

    let other = env.cluster("other", &[])?;
    create_pod(&other, "denied", json!({"image": image}))?;
    expect_event(&other, "denied", "Failed", "pull access denied")?;
    registry.create_secret(&other, "valid")?;
    create_pod(&other, "allowed", json!({"image": image}))?;
    expect_output(&other, "allowed", "end")?;
    let downloads = (registry.requests("GET", "/manifests/")?, registry.blob_downloads()?);
    ensure!(downloads == (1, 2), "expected one manifest, a configuration and a layer: {downloads:?}");

    // A new server and a new node need no registry.
    env.run(&["cluster", "delete", "other"])?;
    env.run(&["cluster", "update", "owner", "--hold", "1"])?;
    env.wait_for_no_machines()?;
    env.run(&["cluster", "update", "owner", "--hold", "120"])?;
    env.crash();
    env.start()?;
    drop(registry);
    create_pod(&owner, "second", json!({"image": image}))?;
    expect_output(&owner, "second", "end")?;
    finish(env, &["owner"])
}

/// Uses zstd, whiteouts, an image volume, a low port, a proxy, a private CA and a plain HTTP registry.
fn check_pulls(mode: &str, user_agent: &str) -> Result<()> {
    let (secure, plain) = (Registry::start()?, Registry::start_insecure()?);
    let proxy = Gateway::start(secure.address())?;
    let flags = [mode, &secure.serve_flag(), &plain.serve_flag(), &proxy.proxy_flag()];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let (base, top) =
        (layer(&env, "base", BUSYBOX)?, layer(&env, "top", "mkdir data; echo seed > data/x; touch .wh.old")?);
    let script = "test ! -e /old; ! busybox touch /bin/x 2>/dev/null || exit 1
        busybox httpd -p 80; echo written >> /data/x; cat /data/x; busybox stat -f -c %T /dev/shm";
    let config = json!({"User": "1000", "Volumes": {"/data": {}, "/absent": {}}, "Cmd": ["sh", "-ec", script]});
    let image = secure.push_compressed("app:1", &[&base, &top], &config, "zstd")?;
    ensure!(fs::read(secure.top_layer_file(&image)?)?.starts_with(b"\x28\xb5\x2f\xfd"), "the layer is not zstd");
    let kubectl = cluster(&env, &secure, "pulls")?;
    plain.create_secret(&kubectl, "gateway")?;
    create_pod(&kubectl, "app", json!({"image": image, "securityContext": {"readOnlyRootFilesystem": true}}))?;
    create_pod(&kubectl, "plain", json!({"image": push_greeter(&env, &plain, "plain")?}))?;
    create_pod(&kubectl, "missing", json!({"image": format!("{}/plain:2", plain.address())}))?;
    expect_output(&kubectl, "app", "seed\nwritten\ntmpfs")?;
    expect_output(&kubectl, "plain", "plain")?;
    expect_event(&kubectl, "missing", "Failed", "plain:2: not found")?;
    ensure!(secure.requests("GET", user_agent)? == 4, "{user_agent} did not fetch each part once");
    ensure!(proxy.tunnels.load(Ordering::SeqCst) > 0, "the proxy was not used");
    finish(env, &["pulls"])
}

#[test]
fn the_host_pulls_for_its_nodes() -> Result<()> {
    check_pulls("--image-pull=host", "socialweb-computer")
}

#[test]
fn nodes_can_pull_directly() -> Result<()> {
    check_pulls("--image-pull=node", "socialweb-node")
}

/// A tmpfs that is unmounted on drop.
struct Tmpfs(PathBuf);

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn pull_failures_are_reported_and_recover() -> Result<()> {
    let registry = Registry::start_insecure()?;
    let gateway = Gateway::start(registry.address())?;
    let env = TestEnv::new(
        Artifacts::from_environment()?,
        &[&registry.serve_flag(), "--insecure-registry", &gateway.address],
    )?;
    let cache = env.directory().join("state/images/v1/cache");
    fs::create_dir_all(&cache)?;
    let disk = shell(&cache, "mount -t tmpfs -o size=1g tmpfs \"$PWD\"").map(|()| Tmpfs(cache.clone()));
    let kubectl = cluster(&env, &registry, "faults")?;
    create_secret(&kubectl, "gateway", &gateway.address, Registry::PASSWORD)?;

    let throttled = push_greeter(&env, &registry, "throttled")?.replace(registry.address(), &gateway.address);
    let corrupt = push_greeter(&env, &registry, "corrupt")?;
    let blob = registry.top_layer_file(&corrupt)?;
    let intact = fs::read(&blob)?;
    fs::write(&blob, [&intact[..1000], &vec![0; intact.len() - 1000]].concat())?;
    gateway.throttled.store(true, Ordering::SeqCst);
    create_pod(&kubectl, "throttled", json!({"image": throttled}))?;
    create_pod(&kubectl, "corrupt", json!({"image": corrupt}))?;
    expect_event(&kubectl, "throttled", "PullRetry", "429 Too Many Requests")?;
    expect_event(&kubectl, "throttled", "Failed", "429 Too Many Requests")?;
    expect_event(&kubectl, "corrupt", "Failed", "corrupt content")?;
    gateway.throttled.store(false, Ordering::SeqCst);
    fs::write(&blob, intact)?;
    expect_output(&kubectl, "throttled", "throttled")?;
    expect_output(&kubectl, "corrupt", "corrupt")?;

    match disk {
        Ok(_disk) => {
            shell(&cache, "mount -o remount,size=16m \"$PWD\"; mkdir filler; ! cat /dev/zero > filler/zeros")?;
            create_pod(&kubectl, "full", json!({"image": push_greeter(&env, &registry, "full")?}))?;
            create_pod(&kubectl, "cached", json!({"image": corrupt, "imagePullPolicy": "Always"}))?;
            expect_event(&kubectl, "full", "Failed", "the host's disk is full")?;
            expect_output(&kubectl, "cached", "corrupt")?;
            shell(&cache, "mount -o remount,size=1g \"$PWD\"")?;
            expect_output(&kubectl, "full", "full")?;
        }
        Err(error) if std::env::var_os("CI").is_some() => return Err(error),
        Err(error) => eprintln!("skipped the full disk, which needs root: {error}"),
    }
    finish(env, &["faults"])
}

#[test]
fn archives_are_imported_and_removed_while_the_server_runs() -> Result<()> {
    let (registry, env) = (Registry::start()?, crate::test_env()?);
    let kubectl = env.cluster("imports", &[])?;
    let path = |name: &str| env.directory().join(name).display().to_string();
    // The second archive replaces the first under the same name.
    for version in ["first", "second"] {
        registry.save(&push_greeter(&env, &registry, version)?, path("saved").as_ref(), "localhost/app:1")?;
        shell(env.directory(), "gzip -1f saved")?;
        env.run(&["image", "import", &path("saved.gz")])?;
        create_pod(&kubectl, version, json!({"image": "localhost/app:1", "imagePullPolicy": "Never"}))?;
        expect_output(&kubectl, version, version)?;
    }
    let list: Value = serde_json::from_str(&env.run(&["image", "list", "-o", "json"])?)?;
    ensure!(list[0]["name"] == "localhost/app:1" && list[0]["inUse"] == true && list[1]["name"] == IMAGE, "{list}");
    env.run(&["image", "remove", IMAGE])?;
    create_pod(&kubectl, "removed", json!({"image": IMAGE, "imagePullPolicy": "Never"}))?;
    expect_event(&kubectl, "removed", "ErrImageNeverPull", "not present")?;

    env.crash();
    let refusal = env.run(&["serve", "--image", &path("first/name")]).err().context("serve accepted a text file")?;
    ensure!(refusal.to_string().contains("name: malformed image: not a complete tar archive"), "{refusal}");
    env.start()?;
    ensure!(env.run(&["image", "list"])?.contains(IMAGE), "--image did not restore the removed image");
    finish(env, &["imports"])
}

#[test]
fn a_registry_inside_the_cluster_is_pulled_by_the_node() -> Result<()> {
    const ADDRESS: &str = "10.96.0.50:5000";
    // A web server with the files of an image at the paths of the distribution API.
    const SERVE: &str = r#"mkdir -p /www/v2/app/blobs /www/v2/app/manifests; cd /www/v2/app
        add() { digest=sha256:$(sha256sum new | cut -c-64); mv new blobs/$digest; }
        tar -cf new -C / bin; add; layer=$digest
        printf '{"rootfs":{"diff_ids":["%s"]}}' $layer > new; add
        printf '{"config":{"digest":"%s"},"layers":[{"digest":"%s"}]}' $digest $layer > manifests/1
        exec httpd -f -p 5000 -h /www"#;
    let env = TestEnv::new(Artifacts::from_environment()?, &["--insecure-registry", ADDRESS])?;
    let kubectl = env.cluster("inside", &[])?;
    kubectl.run_ok(&[
        "run",
        "registry",
        "--image",
        IMAGE,
        "--labels=app=registry",
        "--command",
        "--",
        "sh",
        "-ec",
        SERVE,
    ])?;
    kubectl.run_ok(&["create", "service", "clusterip", "registry", "--clusterip=10.96.0.50", "--tcp=5000"])?;
    kubectl.wait(&["pod/registry"], "--for=condition=Ready")?;
    create_pod(&kubectl, "app", json!({"image": format!("{ADDRESS}/app:1"), "command": ["echo", "inside"]}))?;
    expect_output(&kubectl, "app", "inside")?;
    finish(env, &["inside"])
}
