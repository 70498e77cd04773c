//! The snapshot API in clusters that run no Pods. The tests read and write the images of claims in block mode directly.

use super::{API_VERSION, block_claim, snapshot, take, wait_until_ready, with_source};
use crate::volumes::{claim, pod, wait_for_capacity, wait_for_warning};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

const DRIVER: &str = "disk.socialweb.computer";
const DATA: [u8; 5] = *b"first";

/// A cluster, and the directory of its images.
struct Cluster {
    kubectl: Kubectl,
    images: PathBuf,
}

impl Cluster {
    fn open(env: &TestEnv, name: &str) -> Result<Self> {
        let object = env.root_kubectl().get(&format!("cluster/{name}"))?;
        let id = object["status"]["logicalCluster"].as_str().context("no logical cluster")?;
        Ok(Self { kubectl: env.kubectl(name)?, images: env.directory().join(format!("state/clusters/{id}/volumes")) })
    }

    /// Creates a cluster with the 16 MiB claim `data`, which starts with [`DATA`].
    fn create(env: &TestEnv, name: &str, flags: &[&str]) -> Result<Self> {
        env.cluster(name, flags)?;
        let cluster = Self::open(env, name)?;
        cluster.provision(&block_claim("data", "16Mi"))?.write_all_at(&DATA, 0)?;
        Ok(cluster)
    }

    /// Applies a claim, waits until it is bound, and opens its image.
    fn provision(&self, claim: &Value) -> Result<File> {
        self.kubectl.apply(&claim.to_string())?;
        let resource = format!("pvc/{}", claim["metadata"]["name"].as_str().unwrap());
        wait_for_capacity(
            &self.kubectl,
            &resource,
            claim["spec"]["resources"]["requests"]["storage"].as_str().unwrap(),
        )?;
        let image = self.kubectl.output(&["get", &resource, "-o=jsonpath={.spec.volumeName}.img"])?;
        until("the image", WAIT_TIMEOUT, || Ok(self.images.join(&image).exists()))?;
        Ok(File::options().read(true).write(true).open(self.images.join(image))?)
    }

    /// Restores a snapshot into a larger claim, checks its data, and deletes the claim.
    fn check_restore(&self, snapshot: &str) -> Result<()> {
        let image = self.provision(&with_source(block_claim("restored", "32Mi"), "VolumeSnapshot", snapshot))?;
        let mut data = [0; DATA.len()];
        image.read_exact_at(&mut data, 0)?;
        assert_eq!((data, image.metadata()?.len()), (DATA, 32 << 20));
        self.kubectl.run_ok(&["delete", "pvc/restored"])
    }

    fn wait_for_files(&self, count: usize) -> Result<()> {
        until(&format!("{count} image files"), WAIT_TIMEOUT, || Ok(fs::read_dir(&self.images)?.count() == count))
    }

    /// Creates the VolumeSnapshot `imported` and a content with an existing image.
    fn import_snapshot(&self, handle: &str) -> Result<()> {
        let content = json!({"apiVersion": API_VERSION, "kind": "VolumeSnapshotContent", "metadata": {"name": "imported"},
            "spec": {"driver": DRIVER, "deletionPolicy": "Delete", "source": {"snapshotHandle": handle},
                "volumeSnapshotRef": {"namespace": "default", "name": "imported"}}});
        let mut imported = snapshot("imported", "");
        imported["spec"]["source"] = json!({"volumeSnapshotContentName": "imported"});
        self.kubectl.apply(&format!("{content}\n{imported}"))
    }
}

fn start(mode: Mode) -> Result<TestEnv> {
    TestEnv::with_mode(mode, &[])
}

#[test]
fn a_mistyped_source_is_reported_at_apply() -> Result<()> {
    let env = start(Mode::InProcess)?;
    let kubectl = env.cluster("shop", &[])?;
    let warnings = |object: &Value, flag: &str| {
        kubectl
            .run_with(&["apply", "--dry-run=server", flag, "-f", "-"], object.to_string())
            .map(|output| output.errors)
    };
    for flag in ["--server-side=false", "--server-side=true"] {
        assert_eq!(warnings(&with_source(claim("copy", "1Gi"), "PersistentVolumeClaim", "data"), flag)?, "");
        let mut restored = with_source(claim("copy", "1Gi"), "VolumeSnapshot", "daily");
        assert_eq!(warnings(&restored, flag)?, "");
        restored["spec"]["dataSource"]["apiGroup"] = API_VERSION.into();
        let warning = warnings(&restored, flag)?;
        ensure!(warning.contains("the volume starts empty"), "{flag}: {warning}");
    }
    let error = warnings(&snapshot("daily", ""), "--server-side=false")?;
    ensure!(error.contains("spec.source.persistentVolumeClaimName: Invalid value"), "{error}");
    Ok(())
}

fn create_crd(kubectl: &Kubectl, kind: &str, plural: &str, scope: &str, version: &str) -> Result<()> {
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.snapshot.storage.k8s.io"),
            "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}},
        "spec": {"group": "snapshot.storage.k8s.io", "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}});
    kubectl.run_with(&["create", "-f", "-"], crd.to_string())?.ok().map(drop)
}

#[test]
fn shared_claims_bind_and_a_writable_host_path_causes_a_warning() -> Result<()> {
    let env = start(Mode::InProcess)?;
    let kubectl = env.cluster("shop", &[])?;
    for mode in ["ReadWriteMany", "ReadOnlyMany"] {
        let mut shared = claim(&mode.to_lowercase(), "16Mi");
        shared["spec"]["accessModes"] = json!([mode]);
        kubectl.apply(&shared.to_string())?;
        kubectl.until(&format!("pvc/{}", mode.to_lowercase()), |claim| claim["status"]["accessModes"][0] == mode)?;
    }
    let mut notes = pod("notes", "");
    notes["spec"]["volumes"] = json!([{"name": "data", "hostPath": {"path": "/srv/notes"}}]);
    let applied = kubectl.run_with(&["apply", "--dry-run=server", "-f", "-"], notes.to_string())?;
    ensure!(
        applied.errors.contains("Warning: spec.volumes[0].hostPath: data written here is lost"),
        "{}",
        applied.errors
    );
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_snapshot_is_limited_retained_and_copied_with_its_cluster() -> Result<()> {
        let env = start(Mode::ChildProcess)?;
        let shop = Cluster::create(&env, "shop", &["--storage-limit=16Mi"])?;
        let kubectl = &shop.kubectl;
        kubectl.apply(&snapshot("daily", "data").to_string())?;
        wait_for_warning(kubectl, "volumesnapshot/daily", "storage limit of 16Mi")?;

        // The lock stands for a VM on another host. The copy fails, and starts again after a crash.
        let source = shop.provision(&block_claim("data", "16Mi"))?;
        source.lock()?;
        env.run(&["cluster", "update", "shop", "--storage-limit=64Mi"])?;
        wait_for_warning(kubectl, "volumesnapshot/daily", "cannot copy the source")?;
        env.crash();
        source.unlock()?;
        env.start()?;
        wait_until_ready(kubectl, "daily")?;
        let daily = kubectl.get("volumesnapshot/daily")?;
        assert_eq!([&daily["spec"]["volumeSnapshotClassName"], &daily["status"]["restoreSize"]], ["standard", "16Mi"]);
        ensure!(daily["status"]["error"].is_null(), "the error remains: {daily}");
        let change = kubectl.apply(&snapshot("daily", "other").to_string()).err().context("the source was changed")?;
        ensure!(format!("{change:#}").contains("cannot be changed"), "{change:#}");
        source.write_all_at(b"later", 0)?;

        // The deletion of the default class is copied too.
        kubectl.run_ok(&["delete", "pvc/data", "volumesnapshotclass/standard"])?;
        shop.wait_for_files(1)?;
        let archive = env.directory().join("shop.cluster").display().to_string();
        env.run(&["cluster", "fork", "shop", "fork"])?;
        env.run(&["cluster", "export", "fork", &archive])?;
        env.run(&["cluster", "import", &archive, "copy"])?;
        let copy = Cluster::open(&env, "copy")?;
        copy.check_restore("daily")?;
        ensure!(copy.kubectl.names(&["volumesnapshotclasses"])?.is_empty(), "the deleted class is back");

        // A retained snapshot can be imported again, but only in the cluster that owns it.
        let content = kubectl.names(&["volumesnapshotcontents"])?.concat();
        let handle = kubectl.output(&["get", &content, "-o=jsonpath={.status.snapshotHandle}"])?;
        kubectl.run_ok(&["patch", &content, "--type=merge", "-p", r#"{"spec":{"deletionPolicy":"Retain"}}"#])?;
        kubectl.run_ok(&["delete", "volumesnapshot/daily", &content])?;
        let other = Cluster::create(&env, "other", &[])?;
        other.import_snapshot(&handle)?;
        wait_for_warning(&other.kubectl, "volumesnapshot/imported", "this cluster has no snapshot")?;
        other.kubectl.run_ok(&["delete", "volumesnapshot/imported"])?;
        shop.import_snapshot(&handle)?;
        shop.check_restore("imported")?;
        kubectl.run_ok(&["delete", "volumesnapshot/imported"])?;
        shop.wait_for_files(0)?;
        env.run(&["cluster", "delete", "copy"])?;
        ensure!(!copy.images.exists(), "the deleted cluster left its snapshot");
        env.teardown()
    }

    #[test]
    fn snapshots_keep_working_with_the_tenants_crds() -> Result<()> {
        let env = start(Mode::InProcess)?;
        let shop = Cluster::create(&env, "shop", &[])?;
        let kubectl = &shop.kubectl;
        take(kubectl, &snapshot("earlier", "data"))?;
        for (kind, plural, scope) in [
            ("VolumeSnapshot", "volumesnapshots", "Namespaced"),
            ("VolumeSnapshotContent", "volumesnapshotcontents", "Cluster"),
            ("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster"),
        ] {
            create_crd(kubectl, kind, plural, scope, "v1")?;
        }
        let class = json!({"apiVersion": API_VERSION, "kind": "VolumeSnapshotClass", "metadata": {"name": "foreign"},
            "driver": "example.com", "deletionPolicy": "Delete"});
        let (mut foreign, mut malformed) = (snapshot("foreign", "data"), snapshot("malformed", "data"));
        foreign["spec"]["volumeSnapshotClassName"] = "foreign".into();
        malformed["spec"] = json!([1]);
        kubectl.apply(&format!("{class}\n{foreign}\n{malformed}"))?;
        take(kubectl, &snapshot("later", "data"))?;
        assert_eq!(kubectl.get("volumesnapshot/later")?["spec"]["volumeSnapshotClassName"], "standard");
        shop.check_restore("earlier")?;
        let foreign = kubectl.get("volumesnapshot/foreign")?;
        ensure!(foreign["status"].is_null() && foreign["metadata"]["finalizers"].is_null(), "{foreign}");

        // Deleting the CRDs deletes their objects, and the built-in kinds return.
        kubectl.run_ok(&["delete", "crds", "--all"])?;
        shop.wait_for_files(1)?;
        take(kubectl, &snapshot("last", "data"))?;

        // A CRD without v1 is reported, and not retried for ever.
        create_crd(kubectl, "VolumeSnapshotClass", "volumesnapshotclasses", "Cluster", "v1beta1")?;
        kubectl.apply(&snapshot("unserved", "data").to_string())?;
        wait_for_warning(kubectl, "volumesnapshot/unserved", "do not serve v1")?;
        env.teardown()
    }
}
