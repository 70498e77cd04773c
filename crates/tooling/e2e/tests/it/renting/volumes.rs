//! A node that is rented from another host writes its persistent volumes over the network.

pub(crate) mod extended;

use super::start_market;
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
