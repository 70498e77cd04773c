//! Stores one login per gateway in the user's configuration directory.
//!
//! A gateway is the public API of a server. A login holds its session token, and the user's permanent AT
//! Protocol ID (DID) and user name (handle).

use super::GatewayUrl;
use crate::paths::private_directory;
use crate::program::PROGRAM;
use anyhow::{Context, Result, bail, ensure};
use atproto::{Did, Handle, Secret, sha256_base64url};
use durable_files::{AtomicFile, Durability};
use reqwest::RequestBuilder;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};

const LOGIN_FILE: &str = "login.json";
const TOKEN_VARIABLE: &str = "SOCIALWEB_TOKEN";

/// A session token and the only gateway that it may be sent to.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Login {
    pub gateway: GatewayUrl,
    /// Additional trusted CAs, as PEM.
    pub certificate_authority: Option<String>,
    pub did: Did,
    pub handle: Option<Handle>,
    /// After `member switch`, it also names the selected account.
    pub token: Secret,
    /// The handle of the selected account's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_handle: Option<Handle>,
    /// Only the login of the local server has it, and that one is never saved.
    #[serde(skip)]
    pub(crate) socket: Option<LocalSocket>,
}

/// The Unix socket on which the server of this host serves the operator account without a credential.
#[derive(Clone, Debug)]
pub(crate) struct LocalSocket {
    pub(crate) state_dir: PathBuf,
    pub(crate) path: PathBuf,
}

/// The name with which the user sees an account.
pub(crate) fn account_name<'a>(did: &'a Did, handle: Option<&'a Handle>) -> &'a str {
    if did.is_operator() { "operator" } else { handle.map_or(did.as_str(), Handle::as_str) }
}

impl Login {
    pub(crate) fn new(gateway: GatewayUrl, did: Did, token: Secret) -> Self {
        Self { gateway, certificate_authority: None, did, handle: None, token, owner_handle: None, socket: None }
    }

    /// The operator's login to the server that listens on the socket at `path`.
    pub(crate) fn local(state_dir: PathBuf, path: PathBuf) -> Self {
        let gateway = "http://localhost".parse().expect("the URL is constant and valid");
        Self { socket: Some(LocalSocket { state_dir, path }), ..Self::new(gateway, Did::operator(), Secret::new("")) }
    }

    /// Whether this is the operator's login to the server of this host.
    pub(crate) fn is_local(&self) -> bool {
        self.socket.is_some()
    }

    /// Adds the token to a request, unless the socket authenticates it.
    pub(crate) fn authorize(&self, request: RequestBuilder) -> RequestBuilder {
        if self.is_local() { request } else { request.bearer_auth(self.token.expose()) }
    }

    /// The handle, or else the DID.
    pub fn account(&self) -> &str {
        account_name(&self.did, self.handle.as_ref())
    }

    /// The owner of the selected account, unless that is the user's own.
    pub fn owner(&self) -> Option<Did> {
        gateway_protocol::selected_account(self.token.expose()).filter(|owner| *owner != self.did)
    }

    /// The handle or the DID of the account that commands use.
    pub(crate) fn selected_account(&self) -> String {
        match self.owner() {
            Some(owner) => account_name(&owner, self.owner_handle.as_ref()).to_owned(),
            None => self.account().to_owned(),
        }
    }

    /// Selects the account of `owner`, or the user's own.
    pub fn switch_to(&mut self, owner: Option<&Did>, owner_handle: Option<Handle>) {
        // A pipeline's token always names its own account.
        if owner != self.owner().as_ref() {
            self.token = Secret::new(gateway_protocol::select_account(self.token.expose(), owner));
        }
        self.owner_handle = owner_handle;
    }

    /// Tells the user what to do if the gateway does not accept the token.
    pub(crate) fn unauthorized_message(&self) -> String {
        if gateway_protocol::token_account(self.token.expose()).is_some() {
            return format!("{} does not accept {TOKEN_VARIABLE}; create another with `token create`", self.gateway);
        }
        let account = if self.did.is_operator() { String::new() } else { format!(" {}", self.account()) };
        format!("not logged in; run `{PROGRAM} login{account} --gateway {}`", self.gateway)
    }
}

/// The token of a pipeline, which takes precedence over a saved login.
pub(crate) fn environment_token() -> Option<Secret> {
    let token = std::env::var_os(TOKEN_VARIABLE).filter(|token| !token.is_empty())?;
    Some(Secret::new(token.to_string_lossy().trim()))
}

/// The saved logins. Each has a directory, which also holds its cached certificates.
pub struct LoginStore {
    config_directory: PathBuf,
}

impl LoginStore {
    pub fn new(config_directory: PathBuf) -> Self {
        Self { config_directory }
    }

    pub(crate) fn config_directory(&self) -> &Path {
        &self.config_directory
    }

    /// The directory of a gateway's login.
    pub fn directory(&self, gateway: &GatewayUrl) -> PathBuf {
        self.config_directory.join("logins").join(sha256_base64url(gateway.to_string()))
    }

    pub fn get(&self, gateway: &GatewayUrl) -> Result<Option<Login>> {
        self.read(&self.directory(gateway))
    }

    pub fn list(&self) -> Result<Vec<Login>> {
        let directory = self.config_directory.join("logins");
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("cannot read {}", directory.display()))?,
        };
        entries.flatten().filter_map(|entry| self.read(&entry.path()).transpose()).collect()
    }

    /// Returns the login for `gateway`, or the only login if no gateway is given.
    pub fn select(&self, gateway: Option<&GatewayUrl>) -> Result<Login> {
        let login = self.find_selected(gateway)?;
        // kubectl shares its terminal with its plugin, which uses the account in the kubeconfig.
        let is_interactive = std::io::stderr().is_terminal() && std::env::var_os("KUBERNETES_EXEC_INFO").is_none();
        if is_interactive && login.owner().is_some() {
            eprintln!("note: the account of {} is selected", login.selected_account());
        }
        Ok(login)
    }

    fn find_selected(&self, gateway: Option<&GatewayUrl>) -> Result<Login> {
        if let Some(token) = environment_token() {
            let gateway = gateway.with_context(|| format!("{TOKEN_VARIABLE} needs SOCIALWEB_GATEWAY or --gateway"))?;
            let did = gateway_protocol::token_account(token.expose())
                .with_context(|| format!("{TOKEN_VARIABLE} is not a token from `token create` or `token exchange`"))?;
            let certificate_authority = self.get(gateway)?.and_then(|login| login.certificate_authority);
            return Ok(Login { certificate_authority, ..Login::new(gateway.clone(), did, token) });
        }
        if let Some(gateway) = gateway {
            return self.get(gateway)?.with_context(|| {
                if std::env::var_os(TOKEN_VARIABLE).is_some() {
                    return format!(
                        "not logged in to {gateway}, and {TOKEN_VARIABLE} is empty; check the pipeline's secret"
                    );
                }
                format!("not logged in to {gateway}; run `{PROGRAM} login HANDLE --gateway {gateway}`")
            });
        }
        let mut logins = self.list()?;
        if logins.len() > 1 {
            let gateways: Vec<_> = logins.iter().map(|login| login.gateway.to_string()).collect();
            bail!("logged in to several gateways; pass --gateway with one of {}", gateways.join(", "));
        }
        logins.pop().with_context(|| format!("not logged in; run `{PROGRAM} login HANDLE --gateway URL`"))
    }

    pub fn save(&self, login: &Login) -> Result<()> {
        let directory = self.directory(&login.gateway);
        private_directory(&directory)?;
        Ok(AtomicFile::new(directory.join(LOGIN_FILE))
            .durability(Durability::Content)
            .write_if_changed(serde_json::to_string_pretty(login)?)?)
    }

    /// Deletes a login and its cached certificates.
    pub fn remove(&self, gateway: &GatewayUrl) -> Result<()> {
        let directory = self.directory(gateway);
        fs::remove_dir_all(&directory).with_context(|| format!("cannot delete {}", directory.display()))
    }

    fn read(&self, directory: &Path) -> Result<Option<Login>> {
        let path = directory.join(LOGIN_FILE);
        let bytes = match fs::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let invalid = || format!("{} is not a valid login; delete it and log in again", path.display());
        // The parser's error is discarded, because it can quote the token.
        let login: Login = serde_json::from_slice(&bytes).ok().with_context(invalid)?;
        ensure!(self.directory(&login.gateway) == directory, invalid());
        Ok(Some(login))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn save(store: &LoginStore, host: &str) -> GatewayUrl {
        let login = serde_json::json!({"gateway": host, "did": "did:web:first.test", "token": host});
        store.save(&serde_json::from_value(login).unwrap()).unwrap();
        host.parse().unwrap()
    }

    #[test]
    fn each_origin_has_its_own_token() {
        let directory = tempfile::tempdir().unwrap();
        let store = LoginStore::new(directory.path().into());
        let first = save(&store, "a.example");
        assert_eq!(store.select(None).unwrap().gateway, first);
        let second = save(&store, "a.example:8443");
        assert!(store.select(None).unwrap_err().to_string().contains("several gateways"));
        assert_eq!(store.select(Some(&second)).unwrap().token.expose(), "a.example:8443");
        store.remove(&second).unwrap();
        assert!(store.select(Some(&second)).unwrap_err().to_string().starts_with("not logged in to"));
    }

    #[test]
    fn the_file_is_private_and_validated() {
        let directory = tempfile::tempdir().unwrap();
        let store = LoginStore::new(directory.path().into());
        let gateway = save(&store, "a.example");
        let file = store.directory(&gateway).join(LOGIN_FILE);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        for text in [fs::read_to_string(&file).unwrap().replace("//a.", "//b."), "{".to_owned()] {
            fs::write(&file, text).unwrap();
            assert!(store.get(&gateway).unwrap_err().to_string().contains("is not a valid login"));
        }
    }
}
