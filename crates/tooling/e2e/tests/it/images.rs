//! Tests pulling images from a real registry and importing them from archives, on real nodes.

mod proxy;

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, IMAGE, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use proxy::RegistryProxy;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;

/// Creates the files of a minimal image. The file `old` exists so that a later layer can delete it.
pub(crate) const BUSYBOX_SCRIPT: &str =
    "mkdir bin; cp /bin/busybox bin; for name in sh cat; do ln -s busybox bin/$name; done; touch old";

fn run_on_host(directory: &Path, script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// Creates a layer with the files that a script writes. They belong to user 1000.
pub(crate) fn create_layer(env: &TestEnv, name: &str, script: &str) -> Result<PathBuf> {
    run_on_host(env.directory(), &format!("mkdir {name}; cd {name}; {script}; tar -cf ../{name}.tar --owner=:1000 ."))?;
    Ok(env.directory().join(format!("{name}.tar")))
}

/// Pushes an image whose container prints `name`.
fn push_echo_image(env: &TestEnv, registry: &Registry, name: &str) -> Result<String> {
    let layer = create_layer(env, name, &format!("{BUSYBOX_SCRIPT}; echo {name} > name"))?;
    registry.push(&format!("{name}:1"), &[&layer], &json!({"Cmd": ["cat", "/name"]}))
}

/// Creates a cluster with two pull secrets for the registry: `valid`, and `stale`, which has a wrong password.
fn create_cluster_with_secrets(env: &TestEnv, registry: &Registry, name: &str) -> Result<Kubectl> {
    let kubectl = env.cluster(name, &[])?;
    registry.create_secret(&kubectl, "valid")?;
    create_secret(&kubectl, "stale", registry.address(), "stale")?;
    Ok(kubectl)
}

fn create_secret(kubectl: &Kubectl, name: &str, server: &str, password: &str) -> Result<()> {
    let login = ["--docker-server", server, "--docker-username", Registry::USER, "--docker-password", password];
    kubectl.run_ok(&[&["create", "secret", "docker-registry", name], &login[..]].concat())
}

/// Creates a Pod that lists all pull secrets, the invalid one first. Tests create `extra` for a second registry.
fn create_pod(kubectl: &Kubectl, name: &str, mut container: Value) -> Result<()> {
    container["name"] = "main".into();
    let secrets = ["stale", "valid", "extra"].map(|name| json!({"name": name}));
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

fn clean_up(env: TestEnv, clusters: &[&str]) -> Result<()> {
    for cluster in clusters {
        env.run(&["cluster", "delete", cluster])?;
    }
    env.wait_for_no_machines()?;
    env.teardown()
}

/// Pulls images through a proxy from a registry with a private CA, and from a plain HTTP registry. The first image uses
/// zstd, a whiteout, a volume and a privileged port. `user_agent` identifies the program that must pull it.
fn check_pulls(pull_mode_flag: &str, user_agent: &str) -> Result<()> {
    let (https_registry, http_registry) = (Registry::start()?, Registry::start_insecure()?);
    let proxy = RegistryProxy::start(https_registry.address())?;
    let flags = [pull_mode_flag, &https_registry.serve_flag(), &http_registry.serve_flag(), &proxy.proxy_flag()];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let (base_layer, top_layer) = (
        create_layer(&env, "base", BUSYBOX_SCRIPT)?,
        create_layer(&env, "top", "mkdir data; echo seed > data/x; touch .wh.old")?,
    );
    let script = "test ! -e /old; ! busybox touch /bin/x 2>/dev/null || exit 1
        busybox httpd -p 80; echo written >> /data/x; cat /data/x; busybox stat -f -c %T /dev/shm";
    let config = json!({"User": "1000", "Volumes": {"/data": {}, "/absent": {}}, "Cmd": ["sh", "-ec", script]});
    let image = https_registry.push_compressed("app:1", &[&base_layer, &top_layer], &config, "zstd")?;
    ensure!(
        fs::read(https_registry.top_layer_file(&image)?)?.starts_with(b"\x28\xb5\x2f\xfd"),
        "the layer is not zstd"
    );
    let kubectl = create_cluster_with_secrets(&env, &https_registry, "pulls")?;
    http_registry.create_secret(&kubectl, "extra")?;
    create_pod(&kubectl, "app", json!({"image": image, "securityContext": {"readOnlyRootFilesystem": true}}))?;
    create_pod(&kubectl, "plain", json!({"image": push_echo_image(&env, &http_registry, "plain")?}))?;
    create_pod(&kubectl, "missing", json!({"image": format!("{}/plain:2", http_registry.address())}))?;
    expect_output(&kubectl, "app", "seed\nwritten\ntmpfs")?;
    expect_output(&kubectl, "plain", "plain")?;
    expect_event(&kubectl, "missing", "Failed", "plain:2: not found")?;
    ensure!(
        https_registry.requests("GET", user_agent)? == 4,
        "{user_agent} did not fetch the manifest, the configuration and both layers exactly once"
    );
    ensure!(proxy.tunnel_count.load(Ordering::SeqCst) > 0, "the proxy was not used");
    clean_up(env, &["pulls"])
}

#[test]
fn the_host_pulls_for_its_nodes() -> Result<()> {
    check_pulls("--image-pull=host", "socialweb-computer")
}

/// A tmpfs that is unmounted on drop.
struct Tmpfs(PathBuf);

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

mod long {
    use super::*;

    #[test]
    fn a_private_image_larger_than_node_memory_is_downloaded_once() -> Result<()> {
        let registry = Registry::start()?;
        let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
        // The layer is larger than a node's 512 MiB of memory.
        let large_layer =
            create_layer(&env, "large", &format!("{BUSYBOX_SCRIPT}; truncate -s 520M large; printf end >> large"))?;
        let image = registry.push("large:1", &[&large_layer], &json!({"Cmd": ["busybox", "tail", "-c3", "/large"]}))?;
        let owner = create_cluster_with_secrets(&env, &registry, "owner")?;
        create_pod(&owner, "first", json!({"image": image}))?;
        expect_output(&owner, "first", "end")?;
        let count_downloads = || anyhow::Ok((registry.requests("GET", "/manifests/")?, registry.blob_downloads()?));
        assert_eq!(count_downloads()?, (1, 2), "expected one manifest, a configuration and a layer");

        // Another cluster needs its own credentials, even though the image is cached.
        let other = env.cluster("other", &[])?;
        create_pod(&other, "denied", json!({"image": image}))?;
        expect_event(&other, "denied", "Failed", "pull access denied")?;
        other.run_ok(&["delete", "pod/denied"])?;
        // Each refusal has taken a GET for its reason.
        let (manifest_requests, _) = count_downloads()?;
        registry.create_secret(&other, "valid")?;
        create_pod(&other, "allowed", json!({"image": image}))?;
        expect_output(&other, "allowed", "end")?;
        assert_eq!(count_downloads()?, (manifest_requests, 2));

        // The cached image works without the registry, on a new node and after a restart. The short `--hold` releases
        // the idle node, and the long one keeps the next node running.
        env.run(&["cluster", "delete", "other"])?;
        env.run(&["cluster", "update", "owner", "--hold", "1"])?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "update", "owner", "--hold", "120"])?;
        env.crash();
        env.start()?;
        drop(registry);
        create_pod(&owner, "second", json!({"image": image}))?;
        expect_output(&owner, "second", "end")?;
        clean_up(env, &["owner"])
    }

    #[test]
    fn nodes_can_pull_directly() -> Result<()> {
        check_pulls("--image-pull=node", "socialweb-node")
    }

    #[test]
    fn pull_failures_are_reported_and_recover() -> Result<()> {
        let registry = Registry::start_insecure()?;
        let proxy = RegistryProxy::start(registry.address())?;
        let env = TestEnv::new(
            Artifacts::from_environment()?,
            &[&registry.serve_flag(), "--insecure-registry", &proxy.address],
        )?;
        // The image cache gets its own file system, so that the test can fill it.
        let cache_dir = env.directory().join("state/images/v1/cache");
        fs::create_dir_all(&cache_dir)?;
        let cache_mount =
            run_on_host(&cache_dir, "mount -t tmpfs -o size=1g tmpfs \"$PWD\"").map(|()| Tmpfs(cache_dir.clone()));
        let kubectl = create_cluster_with_secrets(&env, &registry, "faults")?;
        create_secret(&kubectl, "extra", &proxy.address, Registry::PASSWORD)?;

        let throttled_image =
            push_echo_image(&env, &registry, "throttled")?.replace(registry.address(), &proxy.address);
        let corrupt_image = push_echo_image(&env, &registry, "corrupt")?;
        let blob_file = registry.top_layer_file(&corrupt_image)?;
        let original_blob = fs::read(&blob_file)?;
        fs::write(&blob_file, [&original_blob[..1000], &vec![0; original_blob.len() - 1000]].concat())?;
        proxy.is_throttling.store(true, Ordering::SeqCst);
        create_pod(&kubectl, "throttled", json!({"image": throttled_image}))?;
        create_pod(&kubectl, "corrupt", json!({"image": corrupt_image}))?;
        expect_event(&kubectl, "throttled", "PullRetry", "429 Too Many Requests")?;
        expect_event(&kubectl, "throttled", "Failed", "429 Too Many Requests")?;
        expect_event(&kubectl, "corrupt", "Failed", "corrupt content")?;
        proxy.is_throttling.store(false, Ordering::SeqCst);
        fs::write(&blob_file, original_blob)?;
        expect_output(&kubectl, "throttled", "throttled")?;
        expect_output(&kubectl, "corrupt", "corrupt")?;

        match cache_mount {
            Ok(_mounted) => {
                run_on_host(
                    &cache_dir,
                    "mount -o remount,size=16m \"$PWD\"; mkdir filler; ! cat /dev/zero > filler/zeros",
                )?;
                create_pod(&kubectl, "full", json!({"image": push_echo_image(&env, &registry, "full")?}))?;
                create_pod(&kubectl, "cached", json!({"image": corrupt_image, "imagePullPolicy": "Always"}))?;
                expect_event(&kubectl, "full", "Failed", "the host's disk is full")?;
                expect_output(&kubectl, "cached", "corrupt")?;
                run_on_host(&cache_dir, "mount -o remount,size=1g \"$PWD\"")?;
                expect_output(&kubectl, "full", "full")?;
            }
            Err(error) if std::env::var_os("CI").is_some() => return Err(error),
            Err(error) => test_support::skip_check(format!("the full disk needs root: {error}")),
        }
        clean_up(env, &["faults"])
    }

    #[test]
    fn the_node_pulls_from_a_registry_inside_the_cluster() -> Result<()> {
        const REGISTRY_ADDRESS: &str = "10.96.0.50:5000";
        // A web server with the files of an image at the paths of the distribution API.
        const REGISTRY_SCRIPT: &str = r#"mkdir -p /www/v2/app/blobs /www/v2/app/manifests; cd /www/v2/app
        add() { digest=sha256:$(sha256sum new | cut -c-64); mv new blobs/$digest; }
        tar -cf new -C / bin; add; layer=$digest
        printf '{"rootfs":{"diff_ids":["%s"]}}' $layer > new; add
        printf '{"config":{"digest":"%s"},"layers":[{"digest":"%s"}]}' $digest $layer > manifests/1
        exec httpd -f -p 5000 -h /www"#;
        let env = TestEnv::new(Artifacts::from_environment()?, &["--insecure-registry", REGISTRY_ADDRESS])?;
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
            REGISTRY_SCRIPT,
        ])?;
        kubectl.run_ok(&["create", "service", "clusterip", "registry", "--clusterip=10.96.0.50", "--tcp=5000"])?;
        kubectl.wait(&["pod/registry"], "--for=condition=Ready")?;
        create_pod(
            &kubectl,
            "app",
            json!({"image": format!("{REGISTRY_ADDRESS}/app:1"), "command": ["echo", "inside"]}),
        )?;
        expect_output(&kubectl, "app", "inside")?;
        clean_up(env, &["inside"])
    }

    #[test]
    fn archives_are_imported_and_removed_while_the_server_runs() -> Result<()> {
        let (registry, env) = (Registry::start()?, crate::test_env()?);
        let kubectl = env.cluster("imports", &[])?;
        let path = |name: &str| env.directory().join(name).display().to_string();
        // The second archive replaces the first under the same name.
        for version in ["first", "second"] {
            registry.save(&push_echo_image(&env, &registry, version)?, path("saved").as_ref(), "localhost/app:1")?;
            run_on_host(env.directory(), "gzip -1f saved")?;
            env.run(&["admin", "image", "import", &path("saved.gz")])?;
            create_pod(&kubectl, version, json!({"image": "localhost/app:1", "imagePullPolicy": "Never"}))?;
            expect_output(&kubectl, version, version)?;
        }
        let list: Value = serde_json::from_str(&env.run(&["admin", "image", "list", "-o", "json"])?)?;
        ensure!(
            list[0]["name"] == "localhost/app:1" && list[0]["inUse"] == true && list[1]["name"] == IMAGE,
            "wrong image list: {list}"
        );
        env.run(&["admin", "image", "remove", "--force", IMAGE])?;
        create_pod(&kubectl, "removed", json!({"image": IMAGE, "imagePullPolicy": "Never"}))?;
        expect_event(&kubectl, "removed", "ErrImageNeverPull", "not present")?;

        env.crash();
        let error = env.run(&["serve", "--image", &path("first/name")]).err().context("serve accepted a text file")?;
        ensure!(
            error.to_string().contains("name: malformed image: not a complete tar archive"),
            "unexpected error: {error}"
        );
        env.start()?;
        ensure!(env.run(&["admin", "image", "list"])?.contains(IMAGE), "--image did not restore the removed image");
        clean_up(env, &["imports"])
    }
}
