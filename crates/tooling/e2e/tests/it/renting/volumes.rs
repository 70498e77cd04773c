//! A node that is rented from another host writes its persistent volumes over the network.

pub(crate) mod extended;

use super::{CLUSTER, start_market};
use anyhow::Result;
use backup::archive::{Reader, Record};

const WRITER: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: writer}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - {name: main, image: "localhost/busybox:1", command: [sleep, "9999"], volumeMounts: [{name: data, mountPath: /data}]}
"#;

mod long {
    use super::*;

    #[test]
    fn a_volume_expands_and_keeps_unsynced_writes_when_the_cluster_stops_during_a_large_write() -> Result<()> {
        let market = start_market(1, &[])?;
        let kubectl = market.cluster(CLUSTER, &["--node-provider=market"])?;
        let shell = |script: &str| kubectl.run(&["exec", "deployment/writer", "--", "sh", "-c", script]);
        kubectl.apply(WRITER)?;
        kubectl.wait(&["deployment/writer"], "--for=condition=Available")?;
        // Only the image, which is read-only, has the larger read-ahead.
        let list_disks = "cd /sys/block; for disk in nbd*; do \
            if [ -e $disk/pid ]; then echo $(cat $disk/ro $disk/queue/read_ahead_kb); fi; done | sort";
        assert_eq!(shell(list_disks)?.ok()?, "0 128\n1 1024\n");
        kubectl.apply(&WRITER.replace("64Mi", "256Mi"))?;
        kubectl.until("pvc/data", |claim| claim["status"]["capacity"]["storage"] == "256Mi")?;

        // An export flushes the volume and copies it while the rented node has it.
        shell("echo written-before-the-export >/data/first")?.ok()?;
        market.cli.run(&format!("cluster export {CLUSTER} rented.cluster"))?.ok()?;
        let mut archive = Reader::open(std::fs::File::open(market.cli.home().join("rented.cluster"))?)?;
        let mut is_exported = false;
        while let Some(record) = archive.next_record()? {
            is_exported |= matches!(record, Record::Data { bytes, .. }
                if String::from_utf8_lossy(&bytes).contains("written-before"));
        }
        assert!(is_exported, "the export lacks the volume's data");

        shell("dd if=/dev/zero of=/data/large bs=1M count=150 >/dev/null 2>&1 & sleep 2; echo kept >/data/note")?
            .ok()?;
        market.cli.run(&format!("cluster stop {CLUSTER}"))?.ok()?;
        market.wait_for_no_machines()?;
        market.cli.run(&format!("cluster start {CLUSTER}"))?.ok()?;
        e2e::until("a running replacement Pod", e2e::WAIT_TIMEOUT, || Ok(shell("true")?.ok().is_ok()))?;
        assert_eq!(shell("cat /data/note")?.ok()?.trim(), "kept");
        market.cli.run(&format!("cluster delete {CLUSTER}"))?.ok()?;
        market.teardown()
    }
}
