//! Renders and writes the administrator's kubeconfig.

use apimachinery::parse::yaml;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use controller_runtime::ClientCredential;
use serde_json::{Value, json};
use std::io;
use std::path::Path;

/// The name of the cluster, the user and the context.
const NAME: &str = "embedded-control-plane";

pub(crate) fn render(url: &str, ca_pem: &str, credential: &ClientCredential) -> String {
    let cluster = json!({"server": url, "certificate-authority-data": BASE64_STANDARD.encode(ca_pem)});
    let user = json!({
        "client-certificate-data": BASE64_STANDARD.encode(&credential.certificate),
        "client-key-data": BASE64_STANDARD.encode(&credential.key),
    });
    yaml::from_json(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": NAME,
        "clusters": [{"name": NAME, "cluster": cluster}],
        "users": [{"name": NAME, "user": user}],
        "contexts": [{"name": NAME, "context": {"cluster": NAME, "user": NAME}}],
    }))
}

/// Atomically writes `file` with mode 0600. Refuses to replace anything but an empty file or an earlier result of
/// [`render`], because the file could be the user's `~/.kube/config`.
pub(crate) fn write(file: &Path, kubeconfig: &str) -> io::Result<()> {
    match std::fs::read(file) {
        Ok(existing) if !existing.is_empty() && !is_generated(&existing) => {
            let message = "the file has other content; remove it or choose another path";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    durable_files::AtomicFile::new(file).durability(durable_files::Durability::Content).write(kubeconfig)
}

fn is_generated(text: &[u8]) -> bool {
    let config: Value = yaml::to_json(text).ok().and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
    ["clusters", "users"].iter().all(|list| {
        config[list].as_array().is_some_and(|entries| matches!(&entries[..], [only] if only["name"] == NAME))
    })
}
