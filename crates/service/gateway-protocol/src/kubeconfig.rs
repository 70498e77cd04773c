//! Generates kubeconfig files, and creates clients from them.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, ClientCredential, HttpOptions, HttpTransport};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

/// The parts of a kubeconfig that a client needs to connect.
pub struct Access {
    /// The URL of the cluster.
    pub url: String,
    /// The CA of the server, as PEM.
    pub ca_pem: String,
    /// The client's certificate and key.
    pub credential: ClientCredential,
}

impl Access {
    /// Parses a kubeconfig of the form that [`render`] writes. All other fields are dropped.
    pub fn parse(text: &str) -> Option<Self> {
        let config: Value = yaml_serde::from_str(text).ok()?;
        let decode = |value: &Value| String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok();
        let cluster = &config["clusters"][0]["cluster"];
        let user = &config["users"][0]["user"];
        Some(Self {
            url: cluster["server"].as_str()?.to_owned(),
            ca_pem: decode(&cluster["certificate-authority-data"])?,
            credential: ClientCredential {
                certificate: decode(&user["client-certificate-data"])?,
                key: decode(&user["client-key-data"])?,
            },
        })
    }
}

/// Renders a kubeconfig with one user. Its cluster and context are called `name`.
pub fn render(name: &str, url: &str, ca_pem: &str, user: &str, credential: &ClientCredential) -> String {
    let user_settings = json!({
        "client-certificate-data": STANDARD.encode(&credential.certificate),
        "client-key-data": STANDARD.encode(&credential.key),
    });
    render_with_user(name, url, ca_pem, user, user_settings)
}

/// Like [`render`], for a user with any authentication method.
pub fn render_with_user(name: &str, url: &str, ca_pem: &str, user: &str, user_settings: Value) -> String {
    let value = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": {
            "server": url, "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
        "users": [{"name": format!("{user}@{name}"), "user": user_settings}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": format!("{user}@{name}")}}],
        "current-context": name,
    });
    yaml_serde::to_value(value).and_then(to_yaml).expect("a JSON value is valid YAML")
}

/// Serializes a kubeconfig for kubectl, whose YAML 1.1 parser reads unquoted strings such as `no` as booleans, and `1_000` as numbers.
pub fn to_yaml(mut config: yaml_serde::Value) -> yaml_serde::Result<String> {
    const BOOLEANS: [&str; 6] = ["y", "n", "yes", "no", "on", "off"];
    const BOOLEAN_FIELDS: [&str; 4] =
        ["insecure-skip-tls-verify", "disable-compression", "provideClusterInfo", "colors"];
    // The emitter has no option to quote a string, but it quotes one that has control characters.
    fn force_quotes(value: &mut yaml_serde::Value) {
        use yaml_serde::Value::{Mapping, Sequence, String};
        match value {
            String(text) if BOOLEANS.contains(&text.to_lowercase().as_str()) || may_be_number(text) => {
                text.push_str("\0\0")
            }
            Sequence(items) => items.iter_mut().for_each(force_quotes),
            Mapping(fields) => fields
                .iter_mut()
                .filter(|(key, _)| !BOOLEAN_FIELDS.contains(&key.as_str().unwrap_or_default()))
                .for_each(|(_, value)| force_quotes(value)),
            _ => {}
        }
    }
    force_quotes(&mut config);
    Ok(yaml_serde::to_string(&config)?.replace("\\0\\0\"\n", "\"\n"))
}

fn may_be_number(text: &str) -> bool {
    let starts_with_digit = text.trim_start_matches(['+', '-', '.']).starts_with(|first: char| first.is_ascii_digit());
    starts_with_digit && text.chars().all(|character| character.is_ascii_hexdigit() || "_.+-xXoO".contains(character))
}

/// Fails if the user may not read `path`. Callers check this first, so that they do not mistake a permission error for
/// a stopped server. Other errors are ignored here.
pub fn check_permission(path: &Path) -> Result<()> {
    match std::fs::File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => anyhow::bail!(
            "permission denied: cannot read {}. Run this command as the user that runs `socialweb-computer serve`",
            path.display()
        ),
        _ => Ok(()),
    }
}

/// Whether the kubeconfig at `path` has this server URL and CA certificate.
pub fn matches_server(path: &Path, url: &str, ca_pem: &str) -> bool {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let config: Value = yaml_serde::from_str(&text).unwrap_or_default();
    let cluster = &config["clusters"][0]["cluster"];
    cluster["server"] == url && cluster["certificate-authority-data"] == STANDARD.encode(ca_pem)
}

/// Creates a client from a kubeconfig that this program generated.
///
/// # Errors
/// When there is no such file, or it is not of the form that [`render`] writes.
pub fn client(path: &Path) -> Result<Client> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let parse = || -> Option<Client> {
        let Access { url, ca_pem, credential } = Access::parse(&text)?;
        let (server, workspace) = url.split_once("/clusters/").map_or((&*url, None), |(url, path)| (url, Some(path)));
        let mut options = HttpOptions::new(server, ca_pem);
        options.client_certificate = Some((credential.certificate, credential.key));
        let client = Client::of_credential(Arc::new(HttpTransport::new(options).ok()?));
        Some(workspace.map_or_else(|| client.clone(), |workspace| client.cluster(workspace)))
    };
    parse().with_context(|| format!("{} is not a kubeconfig of this server", path.display()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_string_that_kubectl_would_read_as_another_type_is_quoted() {
        for token in ["no", "1_000", "1_0.5", "0X1F", "-1_0"] {
            let config = yaml_serde::to_value(serde_json::json!({"token": token})).unwrap();
            assert_eq!(super::to_yaml(config).unwrap(), format!("token: \"{token}\"\n"));
        }
    }
}
