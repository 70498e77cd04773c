//! A blocking API client that sends any bytes and can leave a response unread, which kubectl cannot.

use anyhow::{Context, Result, anyhow, ensure};
use controller_runtime::{Body, HttpOptions, HttpTransport, Transport};
use data_encoding::BASE64;
use e2e::{TestEnv, WAIT_TIMEOUT, until};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use tokio::runtime::Runtime;

pub(super) const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(super) const CLUSTER_ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
pub(super) const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
pub(super) const REPLICA_SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";

pub(super) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime can be created"));

/// One connection with one credential. Paths are relative to its cluster, unless they start with `/clusters/`.
#[derive(Clone)]
pub(super) struct Api {
    options: HttpOptions,
    prefix: String,
    transport: Arc<HttpTransport>,
}

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) text: String,
}

impl Reply {
    pub(super) fn ok(self) -> Result<Value> {
        ensure!(self.status < 300, "status {}: {:.600}", self.status, self.text);
        Ok(serde_json::from_str(&self.text)?)
    }

    /// Requires one of the status codes, and a message that contains `reason`.
    pub(super) fn refused(self, statuses: &[u16], reason: &str) -> Result<()> {
        let is_expected = statuses.contains(&self.status) && self.text.contains(reason);
        ensure!(is_expected, "expected {statuses:?} with {reason:?}, but got {}: {:.600}", self.status, self.text);
        Ok(())
    }
}

impl Api {
    pub(super) fn operator(env: &TestEnv) -> Result<Self> {
        Self::from_kubeconfig(&std::fs::read_to_string(env.root_kubectl().kubeconfig())?)
    }

    pub(super) fn from_kubeconfig(text: &str) -> Result<Self> {
        let config: Value = yaml_serde::from_str(text)?;
        let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        let url: http::Uri = cluster["server"].as_str().context("the kubeconfig has no server")?.parse()?;
        let server = format!("https://{}", url.authority().context("the server has no host")?);
        let mut options = HttpOptions::new(server, decode(&cluster["certificate-authority-data"])?);
        options.client_certificate =
            Some((decode(&user["client-certificate-data"])?, decode(&user["client-key-data"])?));
        (options.connect_timeout, options.keep_alive_timeout) = (WAIT_TIMEOUT, WAIT_TIMEOUT);
        let mut api = Self::connect(options, url.path().trim_end_matches('/'))?;
        if api.prefix.is_empty() {
            // Other credentials and the requests of nodes need the cluster's path, which its token issuer has.
            let discovery = api.get("/.well-known/openid-configuration")?.ok()?;
            let issuer: http::Uri = discovery["issuer"].as_str().context("the cluster has no issuer")?.parse()?;
            api.prefix = issuer.path().to_owned();
        }
        Ok(api)
    }

    fn connect(options: HttpOptions, prefix: &str) -> Result<Self> {
        Ok(Self { transport: Arc::new(HttpTransport::new(options.clone())?), options, prefix: prefix.to_owned() })
    }

    /// The same credential on a new connection.
    pub(super) fn reconnect(&self) -> Result<Self> {
        Self::connect(self.options.clone(), &self.prefix)
    }

    /// The same cluster with another certificate and key, or without any.
    pub(super) fn with_certificate(&self, client_certificate: Option<(String, String)>) -> Result<Self> {
        Self::connect(HttpOptions { client_certificate, ..self.options.clone() }, &self.prefix)
    }

    /// Approves a certificate for the node `name`. Returns a client with it, and the certificate request.
    pub(super) fn as_node(&self, name: &str) -> Result<(Self, String)> {
        const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
        let (key, mut parameters) =
            (rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, rcgen::CertificateParams::default());
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        parameters.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
        parameters.distinguished_name.push(rcgen::DnType::CommonName, format!("system:node:{name}"));
        let request = parameters.serialize_request(&key)?.pem()?;
        let spec = json!({
            "request": BASE64.encode(request.as_bytes()), "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "client auth"],
        });
        self.create(REQUESTS, &json!({"metadata": {"name": "node"}, "spec": spec}))?;
        let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
        let approved = self.patch(&format!("{REQUESTS}/node/approval"), &approval)?.ok()?;
        let node = self.with_certificate(Some((decode(&approved["status"]["certificate"])?, key.serialize_pem())))?;
        Ok((node, request))
    }

    /// Sends a request, and returns as soon as the response's headers have arrived.
    pub(super) fn open(
        &self,
        method: &str,
        path: &str,
        media_type: &str,
        body: String,
    ) -> Result<http::Response<Body>> {
        let prefix = if path.starts_with("/clusters/") { "" } else { &self.prefix };
        let request = http::Request::builder().method(method).uri(format!("{prefix}{path}"));
        let request = request.header("content-type", media_type).body(body.into())?;
        let response =
            RUNTIME.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, self.transport.send(request)).await });
        response.with_context(|| format!("{method} {path}"))?.map_err(|error| anyhow!("{method} {path}: {error}"))
    }

    pub(super) fn send(&self, method: &str, path: &str, media_type: &str, body: String) -> Result<Reply> {
        let (parts, body) = self.open(method, path, media_type, body)?.into_parts();
        let body = RUNTIME.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, body.collect()).await })?;
        let body = body.map_err(|error| anyhow!("{method} {path}: {error}"))?.to_bytes();
        Ok(Reply { status: parts.status.as_u16(), text: String::from_utf8_lossy(&body).into_owned() })
    }

    pub(super) fn get(&self, path: &str) -> Result<Reply> {
        self.send("GET", path, "application/json", String::new())
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Result<Reply> {
        self.send("POST", path, "application/json", body.to_string())
    }

    pub(super) fn patch(&self, path: &str, body: &Value) -> Result<Reply> {
        self.send("PATCH", path, "application/merge-patch+json", body.to_string())
    }

    pub(super) fn create(&self, path: &str, body: &Value) -> Result<Value> {
        self.post(path, body)?.ok().with_context(|| format!("POST {path}"))
    }

    pub(super) fn delete(&self, path: &str) -> Result<()> {
        self.send("DELETE", path, "application/json", String::new())?
            .ok()
            .map(drop)
            .with_context(|| format!("DELETE {path}"))
    }

    pub(super) fn wait_for(&self, path: &str, predicate: impl Fn(&Value) -> bool) -> Result<()> {
        until(path, WAIT_TIMEOUT, || Ok(predicate(&self.get(path)?.ok()?)))
    }

    pub(super) fn wait_for_deletion(&self, path: &str) -> Result<()> {
        until(&format!("the deletion of {path}"), WAIT_TIMEOUT, || Ok(self.get(path)?.status == 404))
    }

    /// Creates a Workspace in this one, and returns its administrator.
    pub(super) fn create_workspace(&self, name: &str) -> Result<Self> {
        self.create_with_kubeconfig("/apis/tenancy.kcp.io/v1alpha1/workspaces", name)
    }

    /// Creates a Cluster in this workspace, and returns its administrator.
    pub(super) fn create_cluster(&self, name: &str) -> Result<Self> {
        self.create_with_kubeconfig("/apis/socialweb.computer/v1alpha1/clusters", name)
    }

    fn create_with_kubeconfig(&self, collection: &str, name: &str) -> Result<Self> {
        self.create(collection, &json!({"metadata": {"name": name}}))?;
        self.wait_for(&format!("{collection}/{name}"), |object| object["status"]["phase"] == "Ready")?;
        let response = self.create(&format!("{collection}/{name}/kubeconfig"), &json!({}))?;
        Self::from_kubeconfig(response["status"]["kubeconfig"].as_str().context("there is no kubeconfig")?)
    }
}

pub(super) fn decode(base64: &Value) -> Result<String> {
    Ok(String::from_utf8(BASE64.decode(base64.as_str().context("a field is missing")?.as_bytes())?)?)
}

/// A cluster-scoped CRD with the plural `<kind in lower case>s`.
pub(super) fn crd(group: &str, kind: &str, schema: Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    json!({
        "metadata": {"name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": group, "scope": "Cluster", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

pub(super) fn any_content() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// A workload whose Pods have the label `app=<name>`. `spec` is added to its selector and template.
pub(super) fn workload(name: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": name}});
    spec["template"]["metadata"] = json!({"labels": {"app": name}});
    spec["template"]["spec"]["containers"] = json!([{"name": "c", "image": "localhost/none"}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

/// An Indexed Job that starts no Pods.
pub(super) fn idle_job(name: &str, completions: i32) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "localhost/none"}]});
    let spec =
        json!({"completionMode": "Indexed", "completions": completions, "parallelism": 0, "template": {"spec": pod}});
    json!({"metadata": {"name": name}, "spec": spec})
}
