//! One cluster with an application that stores values on a volume, and the writes that it has acknowledged.
//!
//! Every key is written with only one value. A request that a frozen process delivers late therefore changes nothing.
//! Only the *counter* of the keys is overwritten, and it gets another name after each request without a response.

mod in_place;
mod moved_tag;
mod operator;
mod pause;
mod second_node;
mod sleep;
mod streams;

use crate::deployment::Deployment;
use crate::gateway::{REQUEST_TIMEOUT, Session, with_timeout};
use crate::journal::{Journal, Violation};
use crate::moments::{Ledger, Write};
use crate::stream::Stream;
use anyhow::{Result, bail, ensure};
use atproto::Url;
use atproto::http::Request;
use controller_runtime::Client;
use e2e::gateway::string;
use http::{Method, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots";
const PORT: u16 = 8080;
/// The body with which the application reports a missing value. The proxy also responds with 404, but with another message.
const MISSING_VALUE: &str = "No such file or directory";

/// The acknowledged state of a cluster, which its copies must have too.
#[derive(Clone, Default)]
pub(crate) struct Content {
    /// Each is both a ConfigMap and a value on the volume.
    pub(crate) keys: Vec<String>,
    /// The number of the PersistentVolumeClaim, which grows with each restore from a snapshot.
    claim_number: u32,
    /// The number in the name of the counter.
    counter_number: u32,
}

impl Content {
    fn counter_name(&self) -> String {
        format!("counter{}", self.counter_number)
    }

    fn names_and_values(&self) -> Vec<(String, String)> {
        let mut values = Vec::from_iter(self.keys.iter().map(|key| (key.clone(), value_of(key))));
        if !self.keys.is_empty() {
            values.push((self.counter_name(), self.keys.len().to_string()));
        }
        values
    }
}

pub(crate) struct Application<'a> {
    pub(crate) cluster: String,
    pub(crate) logical_cluster: String,
    pub(crate) content: Content,
    ledger: &'a Ledger,
    journal: &'a Journal,
    session: &'a Session,
    client: Client,
    url: Url,
    stream: Option<Stream>,
}

impl<'a> Application<'a> {
    /// Waits until a cluster exists, and gets a kubeconfig for it.
    pub(crate) fn connect(
        journal: &'a Journal,
        session: &'a Session,
        deployment: &'a Deployment,
        cluster: &str,
        content: Content,
    ) -> Result<Self> {
        let input = json!({"name": cluster});
        let (host, logical_cluster) = journal.retry(format_args!("get the URL of {cluster}"), || {
            let status = session.call("getCluster", &input)?["cluster"]["status"].take();
            Ok((string(&status["ingressUrl"])?, string(&status["logicalCluster"])?))
        })?;
        // A copy has had its keys since a time that is unknown.
        let ledger = &deployment.ledger;
        for key in &content.keys {
            let write = Write { started_at: Timestamp::MIN, acknowledged_at: Timestamp::now() };
            ledger.record(&logical_cluster, key, write);
        }
        let issued =
            journal.retry(format_args!("get a kubeconfig of {cluster}"), || session.call("getKubeconfig", &input))?;
        let file = tempfile::NamedTempFile::new_in(&deployment.directory)?;
        std::fs::write(&file, string(&issued["kubeconfig"])?)?;
        let client = server_base::kubeconfig::client(file.path())?;
        Ok(Self {
            cluster: cluster.to_owned(),
            logical_cluster,
            content,
            ledger,
            journal,
            session,
            client,
            url: host.parse()?,
            stream: None,
        })
    }

    pub(crate) fn deploy(&self) -> Result<()> {
        let labels = json!({"app": "kv"});
        let container = json!({
            "name": "kv", "image": e2e::IMAGE, "command": ["simulated-kv", PORT.to_string(), "/data"],
            "ports": [{"containerPort": PORT}], "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        });
        let pod = json!({"containers": [container], "volumes": self.volumes(), "terminationGracePeriodSeconds": 1});
        let deployment = json!({
            "selector": {"matchLabels": labels}, "strategy": {"type": "Recreate"},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        });
        let backend = json!({"service": {"name": "kv", "port": {"number": PORT}}});
        self.create_claim(&Value::Null)?;
        self.create(DEPLOYMENTS, "kv", json!({"spec": deployment}))?;
        self.create(SERVICES, "kv", json!({"spec": {"selector": labels, "ports": [{"port": PORT}]}}))?;
        self.create(INGRESSES, "kv", json!({"spec": {"defaultBackend": backend}}))
    }

    /// Stores `key` as an object and on the volume. The request wakes a sleeping cluster.
    pub(crate) fn write(&mut self, key: String) -> Result<()> {
        self.write_with(key, |_| Ok(()))
    }

    /// Like [`Self::write`], and calls `after_failure` after each attempt that has not reached the volume.
    fn write_with(&mut self, key: String, after_failure: impl Fn(&Self) -> Result<()>) -> Result<()> {
        let started_at = Timestamp::now();
        self.create(CONFIG_MAPS, &key, json!({"data": {"value": value_of(&key)}}))?;
        self.journal.retry(format_args!("write {key} to the volume of {}", self.cluster), || {
            let result = self.write_file(&key, value_of(&key));
            if result.is_err() {
                after_failure(self)?;
            }
            result
        })?;
        self.ledger.record(&self.logical_cluster, &key, Write { started_at, acknowledged_at: Timestamp::now() });
        self.content.keys.push(key);
        let journal = self.journal;
        journal.retry(format!("overwrite the counter of {}", self.cluster), || {
            let result = self.write_counter();
            if result.is_err() {
                self.content.counter_number += 1;
                after_failure(self)?;
            }
            result
        })
    }

    fn write_file(&self, name: &str, value: String) -> Result<()> {
        let response = self.session.send(Request::post(self.url.join(name)?, "text/plain", value))?;
        ensure!(response.status == StatusCode::OK, "{}: {}", response.status, String::from_utf8_lossy(&response.body));
        Ok(())
    }

    fn write_counter(&self) -> Result<()> {
        let name = self.content.counter_name();
        let value = self.content.keys.len().to_string();
        self.write_file(&name, value.clone())?;
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"value": value}});
        let path = format!("{CONFIG_MAPS}/{name}?fieldManager=soak&force=true");
        let request = self.client.raw(Method::PATCH, &path, "application/apply-patch+yaml", object.to_string().into());
        let status = with_timeout(REQUEST_TIMEOUT, request)?.status();
        ensure!(status.is_success(), "the status is {status}");
        Ok(())
    }

    /// Opens a stream that lasts until [`Self::close_stream`]. During a fault, that may fail.
    pub(crate) fn open_stream(&mut self) {
        self.stream = Stream::open(&self.client).ok();
    }

    pub(crate) fn close_stream(&mut self) -> Result<()> {
        self.stream.take().map_or(Ok(()), |stream| stream.close(self.journal))
    }

    /// Deletes an object that has an operator's finalizer, and waits until that has woken the sleeping cluster.
    pub(crate) fn wake_for_finalizer(&self, name: &str) -> Result<()> {
        let path = format!("{SECRETS}/{name}");
        let secret = json!({"metadata": {"name": name, "finalizers": ["example.test/cleanup"]}});
        self.request(&Method::POST, SECRETS, &secret, StatusCode::CONFLICT)?;
        let get_sleep = || {
            let mut response = self.session.call("getCluster", &json!({"name": self.cluster}))?;
            Ok(response["cluster"]["status"]["sleep"].take())
        };
        let before = self.journal.retry(format_args!("get {}", self.cluster), get_sleep)?;
        self.request(&Method::DELETE, &path, &json!({}), StatusCode::OK)?;
        self.journal.retry(format_args!("see {} wake for a finalizer", self.cluster), || {
            // A request to sleep that arrives late begins another sleep.
            let sleep = get_sleep()?;
            ensure!(sleep.is_null() || sleep != before, "it is still asleep: {sleep}");
            Ok(())
        })?;
        self.request(&Method::PATCH, &path, &json!({"metadata": {"finalizers": null}}), StatusCode::NOT_FOUND)
    }

    /// Checks that the cluster has every acknowledged write.
    pub(crate) fn verify(&self) -> Result<()> {
        let cluster = &self.cluster;
        let list = self.journal.retry(format_args!("list the objects of {cluster}"), || self.get(CONFIG_MAPS))?;
        for (key, value) in self.content.names_and_values() {
            let has_value = |item: &Value| item["metadata"]["name"] == key && item["data"]["value"] == value;
            let is_stored = list["items"].as_array().is_some_and(|items| items.iter().any(has_value));
            ensure!(is_stored, "{cluster} has lost an acknowledged write of the ConfigMap {key}");
            self.journal.retry(format_args!("read {key} from the volume of {cluster}"), || self.read(&key, &value))?;
        }
        Ok(())
    }

    fn get(&self, path: &str) -> Result<Value> {
        with_timeout(REQUEST_TIMEOUT, self.client.get_json(path))
    }

    fn read(&self, key: &str, value: &str) -> Result<()> {
        let response = self.session.send(Request::get(self.url.join(key)?))?;
        let body = String::from_utf8_lossy(&response.body);
        match response.status {
            StatusCode::OK if body == value => Ok(()),
            StatusCode::OK => Err(Violation(format!("the acknowledged value has changed to {body:?}")).into()),
            StatusCode::NOT_FOUND if body == MISSING_VALUE => {
                Err(Violation("an acknowledged write is lost".into()).into())
            }
            status => bail!("{status}: {body}"),
        }
    }

    /// Takes a snapshot of the volume, and moves the application to a new volume that is restored from it.
    pub(crate) fn move_to_snapshot(&mut self) -> Result<()> {
        let old_claim = self.claim();
        self.create(SNAPSHOTS, &old_claim, json!({"spec": {"source": {"persistentVolumeClaimName": old_claim}}}))?;
        self.wait_for(SNAPSHOTS, &old_claim, |snapshot| snapshot["status"]["readyToUse"] == true)?;
        self.content.claim_number += 1;
        self.create_claim(
            &json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": old_claim}),
        )?;
        let patch = json!({"spec": {"template": {"spec": {"volumes": self.volumes()}}}});
        self.request(&Method::PATCH, &format!("{DEPLOYMENTS}/kv"), &patch, StatusCode::OK)?;
        // A claim stays until its Pod is gone, so later requests reach the new volume.
        self.delete(CLAIMS, &old_claim)?;
        self.verify()?;
        self.delete(SNAPSHOTS, &old_claim)
    }

    fn claim(&self) -> String {
        format!("data-{}", self.content.claim_number)
    }

    fn volumes(&self) -> Value {
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": self.claim()}}])
    }

    fn create_claim(&self, data_source: &Value) -> Result<()> {
        let resources = json!({"requests": {"storage": "16Mi"}});
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": resources, "dataSource": data_source});
        self.create(CLAIMS, &self.claim(), json!({"spec": spec}))
    }

    fn create(&self, collection: &str, name: &str, mut object: Value) -> Result<()> {
        object["metadata"]["name"] = json!(name);
        if collection == SNAPSHOTS {
            object["apiVersion"] = json!("snapshot.storage.k8s.io/v1");
            object["kind"] = json!("VolumeSnapshot");
        }
        self.request(&Method::POST, collection, &object, StatusCode::CONFLICT)
    }

    /// Creates a Secret, and returns an owner reference to it. After its deletion, the garbage collector also deletes a
    /// dependent whose request arrives late.
    fn create_owner(&self, name: &str) -> Result<Value> {
        self.create(SECRETS, name, json!({}))?;
        let secret =
            self.journal.retry(format_args!("get the owner {name}"), || self.get(&format!("{SECRETS}/{name}")))?;
        Ok(json!({"apiVersion": "v1", "kind": "Secret", "name": name, "uid": secret["metadata"]["uid"]}))
    }

    fn delete(&self, collection: &str, name: &str) -> Result<()> {
        let path = format!("{collection}/{name}");
        self.request(&Method::DELETE, &path, &json!({}), StatusCode::NOT_FOUND)?;
        self.wait_for_deletion(collection, name)
    }

    fn wait_for_deletion(&self, collection: &str, name: &str) -> Result<()> {
        self.journal.retry(format_args!("see the deletion of {collection}/{name} in {}", self.cluster), || {
            let list = self.get(collection)?;
            match list["items"].as_array().into_iter().flatten().find(|item| item["metadata"]["name"] == name) {
                Some(object) => bail!("it still exists: {object}"),
                None => Ok(()),
            }
        })
    }

    fn wait_for(&self, collection: &str, name: &str, is_done: fn(&Value) -> bool) -> Result<()> {
        let path = format!("{collection}/{name}");
        self.journal.retry(format_args!("complete {path} in {}", self.cluster), || {
            let object = self.get(&path)?;
            ensure!(is_done(&object), "its status is {}", object["status"]);
            Ok(())
        })
    }

    /// Repeats a request until it succeeds. `already_done` is the status that follows an attempt whose response was lost.
    fn request(&self, method: &Method, path: &str, body: &Value, already_done: StatusCode) -> Result<()> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        self.journal.retry(format_args!("{method} {path} in {}", self.cluster), || {
            let request = self.client.raw(method.clone(), path, content_type, body.to_string().into());
            let status = with_timeout(REQUEST_TIMEOUT, request)?.status();
            ensure!(status.is_success() || status == already_done, "the status is {status}");
            Ok(())
        })
    }
}

fn value_of(key: &str) -> String {
    format!("the value of {key}")
}
