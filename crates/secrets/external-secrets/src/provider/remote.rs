//! The provider for the KV engine of a tenant's Vault or OpenBao server.

use super::http::{Connection, Request, Response, parse_server};
use super::login::{Credential, credential};
use super::{Field, Provider, References, RemoteSecret};
use crate::Options;
use crate::failure::Failure;
use crate::store_spec::{KvVersion, VaultSpec};
use async_trait::async_trait;
use reqwest::StatusCode;
use serde_json::{Value, json};

/// Maximum number of secrets and directories that one search may list.
const MAX_LISTED_KEYS: usize = 10_000;
/// Maximum length of the path of a listed secret or directory.
const MAX_LISTED_KEY_BYTES: usize = 512;

pub(super) struct RemoteVault {
    connection: Connection,
    engine: Engine,
    namespace: String,
    auth_namespace: String,
    token: String,
    /// Whether this session created the token, and so must revoke it.
    owns_token: bool,
}

/// The location of a KV engine.
struct Engine {
    /// If empty, the first segment of each key is the mount path.
    mount: String,
    version: KvVersion,
}

impl Engine {
    fn new(path: &str, version: KvVersion) -> Self {
        let path = path.trim_matches('/');
        let mount = path.strip_suffix("/data").filter(|_| version == KvVersion::V2).unwrap_or(path);
        Self { mount: mount.to_owned(), version }
    }

    /// The API path of a key, which may itself begin with the mount path. `section` is `data` or `metadata`.
    fn api_path(&self, section: &str, key: &str) -> String {
        let key = key.trim_matches('/');
        let (mount, below_mount) = if self.mount.is_empty() {
            let (mount, rest) = key.split_once('/').unwrap_or((key, ""));
            (mount, Some(rest))
        } else {
            (self.mount.as_str(), key.strip_prefix(&self.mount).and_then(|rest| rest.strip_prefix('/')))
        };
        let path = match (self.version, below_mount) {
            (KvVersion::V1, _) => format!("{mount}/{}", below_mount.unwrap_or(key)),
            (KvVersion::V2, Some(rest)) => format!("{mount}/{section}/{}", rest.strip_prefix("data/").unwrap_or(rest)),
            (KvVersion::V2, None) => format!("{mount}/{section}/{key}"),
        };
        path.trim_end_matches('/').to_owned()
    }
}

/// Returns the body of a successful response.
fn require_success(response: Response) -> Result<Value, Failure> {
    let Response { status, body } = response;
    if status.is_success() {
        return Ok(body);
    }
    if status.is_redirection() {
        return Err(Failure::provider(
            "the server sent a redirect, which is not followed; use the active server's URL",
        ));
    }
    let messages = ["errors", "warnings"].into_iter().filter_map(|field| body[field].as_array()).flatten();
    let words: Vec<&str> = messages.filter_map(Value::as_str).flat_map(str::split_whitespace).take(60).collect();
    let separator = if words.is_empty() { "" } else { ": " };
    Err(Failure::provider(format!("the server returned {status}{separator}{}", words.join(" "))))
}

/// Whether the KV engine itself reports that nothing is at the path. A proxy, a missing mount and a wrong engine version
/// also cause status 404, and must not make the controller delete data.
fn is_absent(response: &Response) -> bool {
    let has_no_errors = response.body["errors"].as_array().is_some_and(Vec::is_empty);
    let is_deleted_version = response.body["data"]["metadata"]["version"].is_number();
    response.status == StatusCode::NOT_FOUND && (has_no_errors || is_deleted_version)
}

fn unexpected_response() -> Failure {
    Failure::provider("the response is not that of a KV engine; check the store's server, path and version")
}

fn parse_secret(response: Response, version: KvVersion) -> Result<Option<RemoteSecret>, Failure> {
    if is_absent(&response) {
        return Ok(None);
    }
    let mut body = require_success(response)?;
    let tags = body["data"]["metadata"]["custom_metadata"].as_object().into_iter().flatten();
    let tags = tags.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect();
    match body.pointer_mut(if version == KvVersion::V2 { "/data/data" } else { "/data" }).map(Value::take) {
        Some(Value::Object(fields)) => {
            let fields = fields.into_iter().map(|(name, value)| (name, Field::Json(value))).collect();
            Ok(Some(RemoteSecret { fields, tags }))
        }
        _ => Err(unexpected_response()),
    }
}

impl RemoteVault {
    pub(super) async fn connect(
        spec: &VaultSpec,
        references: References<'_>,
        options: &Options,
    ) -> Result<Self, Failure> {
        let server = parse_server(&spec.server)?;
        let auth =
            spec.auth.as_ref().ok_or_else(|| Failure::invalid("the store needs auth to log in to its server"))?;
        let credential = credential(auth, references).await?;
        let ca_bundle = references.ca_bundle(spec).await?;
        let mut connection = Connection::open(server, ca_bundle.as_deref(), options).await?;
        let auth_namespace = auth.namespace.clone().unwrap_or_else(|| spec.namespace.clone());
        let (token, owns_token) = match credential {
            Credential::Token(token) => (token, false),
            Credential::Login { path, body } => {
                let request =
                    Request { path: &path, body: Some(&body), namespace: &auth_namespace, ..Request::default() };
                let response = connection.send(request).await.and_then(require_success);
                let response = response.map_err(|failure| failure.context("cannot log in"))?;
                let token = response["auth"]["client_token"].as_str();
                (token.ok_or_else(|| Failure::provider("the login returned no token"))?.to_owned(), true)
            }
        };
        let engine = Engine::new(&spec.path, spec.version);
        Ok(Self { connection, engine, namespace: spec.namespace.clone(), auth_namespace, token, owns_token })
    }

    async fn get(&mut self, path: &str, query: Option<String>) -> Result<Response, Failure> {
        self.connection.send(Request { path, query, body: None, token: &self.token, namespace: &self.namespace }).await
    }

    async fn call_token_api(&mut self, path: &str, body: Option<&Value>) -> Result<Value, Failure> {
        let request = Request { path, query: None, body, token: &self.token, namespace: &self.auth_namespace };
        require_success(self.connection.send(request).await?)
    }
}

#[async_trait]
impl Provider for RemoteVault {
    async fn check(&mut self) -> Result<(), Failure> {
        // A successful login has already proved the credentials.
        if !self.owns_token && !self.call_token_api("auth/token/lookup-self", None).await?["data"].is_object() {
            return Err(Failure::provider("the response is not that of Vault or OpenBao; check the store's server"));
        }
        Ok(())
    }

    async fn read(&mut self, key: &str, version: Option<u64>) -> Result<Option<RemoteSecret>, Failure> {
        if version.is_some() && self.engine.version == KvVersion::V1 {
            return Err(Failure::invalid("a KV version 1 engine has no versions; remove the field version"));
        }
        let path = self.engine.api_path("data", key);
        let response = self.get(&path, version.map(|version| format!("version={version}"))).await?;
        parse_secret(response, self.engine.version)
    }

    async fn list(&mut self, directory: &str) -> Result<Vec<String>, Failure> {
        let root = format!("{}/", directory.trim_matches('/')).trim_start_matches('/').to_owned();
        if root.is_empty() && self.engine.mount.is_empty() {
            return Err(Failure::invalid("find needs a path, either its own or the store's"));
        }
        let (mut directories, mut keys) = (vec![root], Vec::new());
        while let Some(directory) = directories.pop() {
            let path = self.engine.api_path("metadata", &directory);
            let response = self.get(&path, Some("list=true".to_owned())).await?;
            if is_absent(&response) {
                continue;
            }
            let body = require_success(response)?;
            for name in
                body["data"]["keys"].as_array().ok_or_else(unexpected_response)?.iter().filter_map(Value::as_str)
            {
                let key = format!("{directory}{name}");
                if key.len() > MAX_LISTED_KEY_BYTES || keys.len() + directories.len() == MAX_LISTED_KEYS {
                    return Err(Failure::transient(
                        "there are too many secrets, or their paths are too long; set find.path",
                    ));
                }
                if key.ends_with('/') { directories.push(key) } else { keys.push(key) }
            }
        }
        Ok(keys)
    }

    async fn close(&mut self) {
        if self.owns_token {
            // If this fails, the token expires at the end of its TTL.
            let _ = self.call_token_api("auth/token/revoke-self", Some(&json!({}))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_may_repeat_the_mount_path() {
        for (mount, version, key, expected) in [
            ("secret", KvVersion::V2, "app/db", "secret/data/app/db"),
            ("/secret/data/", KvVersion::V2, "/app", "secret/data/app"),
            ("secret", KvVersion::V2, "secret/app", "secret/data/app"),
            ("secret", KvVersion::V2, "secret/data/app", "secret/data/app"),
            ("secret", KvVersion::V2, "secrets/app", "secret/data/secrets/app"),
            ("secret", KvVersion::V2, "data/app", "secret/data/data/app"),
            ("", KvVersion::V2, "kv/app", "kv/data/app"),
            ("team/kv", KvVersion::V1, "app", "team/kv/app"),
            ("", KvVersion::V1, "kv/data/app", "kv/data/app"),
        ] {
            assert_eq!(Engine::new(mount, version).api_path("data", key), expected);
        }
    }

    #[test]
    fn only_the_engine_can_report_a_secret_as_missing() {
        for (status, body, is_missing) in [
            (404, json!({"errors": []}), true),
            (404, json!({"data": {"data": null, "metadata": {"version": 2}}}), true),
            (404, json!({"errors": ["no handler for route"]}), false),
            (404, json!({"data": null, "warnings": ["wrong engine version"]}), false),
            (404, Value::Null, false),
            (403, json!({"errors": []}), false),
            (200, Value::Null, false),
            (200, json!("text"), false),
        ] {
            let response = Response { status: StatusCode::from_u16(status).unwrap(), body: body.clone() };
            let result = parse_secret(response, KvVersion::V2).map(|secret| secret.is_none());
            assert_eq!(result.ok(), is_missing.then_some(true), "{status} {body}");
        }
    }
}
