//! PostgreSQL on a rented node keeps every commit while the processes between it and its volume are killed.

use crate::renting::CLUSTER;
use anyhow::{Context, Result, ensure};
use e2e::market::{Launch, Market, MarketOptions};
use e2e::{DebianImage, Registry, WAIT_TIMEOUT, until};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

/// Long enough for commits that do not wait for the server to show.
const OUTAGE: Duration = Duration::from_secs(3);
const COMMITS_PER_STEP: usize = 50;
const ID_LENGTH: usize = 36;

/// The client sends the ID of each committed row to a port of the test, over a path that needs neither the gateway nor
/// the relay.
pub(crate) const MANIFEST: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: fast}
provisioner: disk.socialweb.computer
# A rented node must ignore this option, which turns off the file system's flushes.
mountOptions: [nobarrier]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      imagePullSecrets: [{name: registry}]
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: postgres
          image: IMAGE
          env: [{name: PGDATA, value: /data/postgres}, {name: PGHOST, value: /tmp}]
          volumeMounts: [{name: data, mountPath: /data}]
          command:
            - bash
            - -ec
            - |
              PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
              if [ ! -d $PGDATA ]; then
                initdb --data-checksums --auth=trust
                echo 'create table commits (id uuid primary key)' | postgres --single postgres
              fi
              rm -f $PGDATA/postmaster.pid
              postgres -c unix_socket_directories=/tmp &
              until pg_isready; do sleep 1; done
              yes 'insert into commits values (gen_random_uuid()) returning id;' |
                psql -qAt -v ON_ERROR_STOP=1 > /dev/tcp/10.0.2.2/PORT
"#;

/// The IDs of the rows whose commits PostgreSQL has acknowledged.
pub(crate) struct Acknowledged {
    pub(crate) port: u16,
    pub(crate) ids: Arc<Mutex<BTreeSet<String>>>,
}

impl Acknowledged {
    pub(crate) fn listen() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let acknowledged = Self { port: listener.local_addr()?.port(), ids: Arc::default() };
        let ids = acknowledged.ids.clone();
        std::thread::spawn(move || {
            let lines =
                listener.incoming().flatten().flat_map(|client| BufReader::new(client).lines().map_while(Result::ok));
            // A killed VM may have sent half a line.
            lines.filter(|line| line.len() == ID_LENGTH).for_each(|id| _ = ids.lock().insert(id));
        });
        Ok(acknowledged)
    }

    pub(crate) fn wait_for_more(&self, description: &str) -> Result<()> {
        let target = self.ids.lock().len() + COMMITS_PER_STEP;
        until(description, 3 * WAIT_TIMEOUT, || Ok(self.ids.lock().len() >= target))
    }
}

#[test]
fn killing_the_gateway_the_relay_and_the_vm_loses_no_acknowledged_row() -> Result<()> {
    let (registry, acknowledged) = (Registry::start()?, Acknowledged::listen()?);
    let image = DebianImage::POSTGRES.push(&registry, &DebianImage::cache_dir()?)?;
    let market = Market::with_options(MarketOptions {
        gateway: Launch::with_flags(&[&registry.serve_flag()]),
        bidders: vec![Launch::with_flags(&[&format!("--node-allow-host-port={}", acknowledged.port)])],
        ..MarketOptions::new(1)
    })?;
    let kubectl = market.cluster(CLUSTER, &[])?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.apply(&MANIFEST.replace("IMAGE", &image).replace("PORT", &acknowledged.port.to_string()))?;
    acknowledged.wait_for_more("the first commits")?;
    let kill_vm = || market.machines()?.first().context("the bidder has no VM")?.kill();
    let check_rows = |event: &str| {
        acknowledged.wait_for_more(&format!("commits after {event}"))?;
        let (expected, mut output) = (acknowledged.ids.lock().clone(), String::new());
        until("a query", WAIT_TIMEOUT, || {
            let query = kubectl.run(&["exec", "db-0", "--", "psql", "-qAtc", "select id from commits"])?;
            Ok(query.ok().map(|rows| output = rows).is_ok())
        })?;
        let stored: BTreeSet<_> = output.lines().map(str::to_owned).collect();
        let lost = expected.difference(&stored).count();
        ensure!(lost == 0, "{event} lost {lost} of {} rows", expected.len());
        eprintln!("all {} acknowledged rows exist after {event}", expected.len());
        Ok(())
    };

    let pod_uid = kubectl.get("pod/db-0")?["metadata"]["uid"].take();
    market.gateway.env.crash();
    std::thread::sleep(OUTAGE);
    market.gateway.env.start()?;
    check_rows("the kill of the gateway")?;

    market.relay.crash();
    std::thread::sleep(OUTAGE);
    market.relay.restart()?;
    check_rows("the kill of the relay")?;
    let pod = kubectl.get("pod/db-0")?;
    let has_restarted = pod["metadata"]["uid"] != pod_uid || pod["status"]["containerStatuses"][0]["restartCount"] != 0;
    ensure!(!has_restarted, "an outage must only delay the database: {pod:#}");

    kill_vm()?;
    // The acknowledgements that are still in transit must not count as the replacement's.
    std::thread::sleep(OUTAGE);
    check_rows("the kill of the VM")?;

    // The node cannot resend its cached writes, so a commit that did not wait for the server is lost for certain.
    market.gateway.env.crash();
    market.relay.crash();
    std::thread::sleep(OUTAGE);
    kill_vm()?;
    market.relay.restart()?;
    market.gateway.env.start()?;
    check_rows("the kill of all three")?;

    market.cli.output(&format!("cluster delete {CLUSTER}"))?;
    market.teardown()
}
