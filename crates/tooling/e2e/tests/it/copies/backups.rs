//! A backup that is taken under load restores to another directory and address.

use super::{expect_error, file};
use crate::volumes::{claim, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Writes a counter to the file `a` and then to `b`, and fsyncs each. At any instant, `a` is `b` or `b + 1`. The
/// padding lies between them on the disk, so a copy that is not of one instant could break this rule.
pub(crate) const COUNTER: &str = r#"
    put() { printf %09d $2 | dd of=/data/$1 conv=notrunc,fsync 2>/dev/null; }
    put a 0; head -c 1000000 /dev/urandom >/data/seed; for i in $(seq 16); do cat /data/seed; done >/data/padding; sync; put b 0
    (i=0; while true; do i=$((i + 1)); put a $i; put b $i; done) >/dev/null 2>&1 &
"#;

pub(crate) fn counter(kubectl: &Kubectl, pod: &str, name: &str) -> Result<u64> {
    Ok(shell(kubectl, pod, &format!("cat /data/{name}"))?.parse()?)
}

/// Runs `action` while ConfigMaps are created in order. Returns how many existed before it started.
fn under_api_load(kubectl: &Kubectl, action: impl FnOnce() -> Result<()>) -> Result<usize> {
    let (created, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !stop.load(Ordering::SeqCst) {
                let first = created.load(Ordering::SeqCst);
                let manifest =
                    |index| format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: c{index:06}}}}}\n");
                let manifests: String = (first..first + 50).map(manifest).collect();
                kubectl.run_with(&["create", "--validate=false", "-f", "-"], manifests)?.ok()?;
                created.store(first + 50, Ordering::SeqCst);
            }
            anyhow::Ok(())
        });
        let waited =
            until("writes", WAIT_TIMEOUT, || Ok(created.load(Ordering::SeqCst) >= 300 || writer.is_finished()));
        let before = created.load(Ordering::SeqCst);
        let result = waited.and_then(|()| action());
        stop.store(true, Ordering::SeqCst);
        writer.join().ok().context("the writer panicked")??;
        result.map(|()| before)
    })
}

mod long {
    use super::*;

    #[test]
    fn a_backup_under_load_restores_elsewhere_and_a_damaged_one_is_refused() -> Result<()> {
        let env = crate::test_env()?;
        let kubectl = env.cluster("app", &[])?;
        kubectl.run_ok(&["create", "secret", "generic", "password", "--from-literal=password=hunter2"])?;
        kubectl.apply(&claim("data", "128Mi").to_string())?;
        start(&kubectl, &pod("writer", "data"))?;
        shell(&kubectl, "writer", COUNTER)?;
        until("the counter", WAIT_TIMEOUT, || Ok(counter(&kubectl, "writer", "b")? > 0))?;
        let counted = counter(&kubectl, "writer", "b")?;
        let (backup, key) = (file(&env, "server.backup"), file(&env, "copy.key"));
        let acknowledged = under_api_load(&kubectl, || env.run(&["admin", "backup", &backup]).map(drop))?;
        let after_backup = counter(&kubectl, "writer", "b")?;
        until("the original to keep writing", WAIT_TIMEOUT, || Ok(counter(&kubectl, "writer", "b")? > after_backup))?;
        fs::copy(env.directory().join("state/encryption.key"), &key)?;
        let key_flag = format!("--encryption-key-file={key}");
        expect_error(env.run(&["admin", "restore", "--replace", &backup, &key_flag]), "is not empty")?;
        env.run(&["admin", "restore", &backup, &key_flag, "--verify-only"])?;
        env.run(&["cluster", "delete", "app"])?;

        let restored = TestEnv::new(Artifacts::from_environment()?, &[&key_flag])?;
        let state = restored.directory().join("state");
        restored.crash();
        fs::remove_dir_all(&state)?;
        let (bytes, damaged, other_key) = (fs::read(&backup)?, file(&env, "damaged.backup"), file(&env, "other.key"));
        let mut altered = bytes.clone();
        altered[bytes.len() / 2] ^= 1;
        for (content, expected) in [(&bytes[..bytes.len() - 1], "is truncated"), (&altered[..], "is damaged")] {
            fs::write(&damaged, content)?;
            expect_error(restored.run(&["admin", "restore", "--replace", &damaged, &key_flag]), expected)?;
        }
        env.run(&["admin", "key", "generate", &other_key])?;
        expect_error(
            restored.run(&["admin", "restore", "--replace", &backup, "--encryption-key-file", &other_key]),
            "encrypted with the key",
        )?;
        expect_error(restored.run(&["admin", "restore", "--replace", &backup]), "--encryption-key-file")?;
        ensure!(!state.exists(), "a refused restore left files");

        restored.run(&["admin", "restore", "--replace", &backup, &key_flag])?;
        ensure!(restored.run(&["admin", "image", "list"])?.contains("busybox"), "the imported image is missing");
        restored.start()?;
        let address = |env: &TestEnv| fs::read_to_string(env.directory().join("state/address"));
        assert_ne!(address(&restored)?, address(&env)?);
        env.teardown()?;

        let kubectl = restored.kubectl("app")?;
        assert_eq!(kubectl.get("secret/password")?["data"]["password"], "aHVudGVyMg==");
        let mut names = kubectl.names(&["configmaps"])?;
        names.retain(|name| name != "configmap/kube-root-ca.crt");
        ensure!(names.len() >= acknowledged, "only {} of {acknowledged} ConfigMaps were restored", names.len());
        assert_eq!(names.last(), Some(&format!("configmap/c{:06}", names.len() - 1)), "the ConfigMaps have a gap");
        start(&kubectl, &pod("reader", "data"))?;
        let (a, b) = (counter(&kubectl, "reader", "a")?, counter(&kubectl, "reader", "b")?);
        ensure!(
            b >= counted && (b..=b + 1).contains(&a),
            "the volume has {a} and {b}, but had {counted} before the backup"
        );
        restored.run(&["cluster", "delete", "app"])?;
        restored.teardown()
    }

    #[test]
    fn a_backup_completes_beside_large_writes_and_a_busy_volume_and_names_the_volume() -> Result<()> {
        let env = crate::copies::env_without_nodes(Mode::InProcess)?;
        let kubectl = env.cluster("app", &[])?;
        for name in ["busy", "idle"] {
            kubectl.apply(&claim(name, "64Mi").to_string())?;
            kubectl.until(&format!("pvc/{name}"), |claim| claim["status"]["phase"] == "Bound")?;
        }
        let cluster = env.root_kubectl().get("cluster/app")?;
        let logical_cluster = cluster["status"]["logicalCluster"].as_str().context("no logical cluster")?;
        let volumes = format!("clusters/{logical_cluster}/volumes");
        let image = fs::read_dir(env.directory().join("state").join(&volumes))?.next().context("no volume")??;
        // A node that this server does not know would hold the same lock.
        let attached = fs::File::open(image.path())?;
        attached.lock()?;

        let large = |fill: usize| {
            let data = serde_json::json!({"text": (fill % 10).to_string().repeat(1_000_000)});
            serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": data})
        };
        kubectl.run_with(&["create", "--validate=false", "-f-"], large(0).to_string())?.ok()?;
        let (backup, stop) = (file(&env, "server.backup"), AtomicBool::new(false));
        let result = std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for round in (1..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                    let url = "/api/v1/namespaces/default/configmaps/large";
                    kubectl
                        .run_with(&["replace", "--validate=false", "--raw", url, "-f-"], large(round).to_string())?
                        .ok()?;
                }
                anyhow::Ok(())
            });
            let result = env.run(&["admin", "backup", &backup]);
            stop.store(true, Ordering::SeqCst);
            writer.join().ok().context("the writer panicked")?.map(|()| result)
        })?;
        let path = format!("{volumes}/{}", image.file_name().display());
        expect_error(result, &format!("warning: the backup lacks {path}: volume"))?;

        let key_flag = format!("--encryption-key-file={}", file(&env, "state/encryption.key"));
        let report = env.run(&["admin", "restore", &backup, &key_flag, "--verify-only", "-o=json"])?;
        let report: serde_json::Value = serde_json::from_str(&report)?;
        assert_eq!((&report["content"]["volumes"], &report["omissions"][0]["path"]), (&1.into(), &path.into()));
        env.teardown()
    }
}
