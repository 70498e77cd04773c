//! Stores the sessions of the commands that act as an `--account`, and shares them between processes.
//!
//! Each account has a directory in `requester/sessions` of the state directory, named after a hash of its DID.
//!
//! | File | Content |
//! | --- | --- |
//! | `lock` | Locked by the process that signs in with the password or refreshes a session |
//! | `password.json` | The tokens of the password session |
//! | `oauth.json` | The session from `market sign-in` |
//! | `client.json` | The relay and the keys of that session's client, if it is a confidential one |

use crate::commands::vm::Lock;
use crate::paths::private_directory;
use anyhow::{Context, Result, anyhow};
use async_trait::async_trait;
use atproto::oauth::{BoxError, Session, SessionLock, SessionStore};
use atproto::{Curve, Did, Resolver, Secret, SigningKey};
use durable_files::AtomicFile;
use ingress_relay::{ClientOptions, RelayUrl};
use market::{PasswordSessionStore, Repository, SignInPage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use transport::http_server::{Config, TowerToHyperService};

const PASSWORD_FILE: &str = "password.json";
const OAUTH_FILE: &str = "oauth.json";
const CLIENT_FILE: &str = "client.json";
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The stored sessions of one account.
#[derive(Clone)]
pub(in crate::commands) struct Sessions {
    directory: PathBuf,
    did: Did,
    resolver: Resolver,
}

/// A confidential OAuth client, whose metadata an ingress relay publishes.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RelayedClient {
    pub(super) relay: RelayUrl,
    relay_key: SigningKey,
    client_key: SigningKey,
}

impl RelayedClient {
    pub(super) fn generate(relay: RelayUrl) -> Self {
        Self { relay, relay_key: SigningKey::generate(Curve::K256), client_key: SigningKey::generate(Curve::P256) }
    }
}

/// Serves a sign-in page until it is dropped.
pub(super) struct PageServer {
    pub(super) page: SignInPage,
    server: JoinHandle<Infallible>,
    relay_client: Option<ingress_relay::Client>,
}

impl Drop for PageServer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Sessions {
    pub(in crate::commands) fn new(state_directory: &Path, did: Did, resolver: Resolver) -> Self {
        let name = data_encoding::HEXLOWER.encode(&atproto::sha256(did.as_str())[..16]);
        Self { directory: state_directory.join("requester/sessions").join(name), did, resolver }
    }

    /// Returns write access to the account's records: with the password, or else with the session of `market sign-in`.
    pub(in crate::commands) fn repository(&self, password: Option<Secret>) -> Result<Repository> {
        let did = self.did.clone();
        if let Some(password) = password {
            return Ok(Repository::stored_password(self.resolver.clone(), did, password, Arc::new(self.clone())));
        }
        let session: Session = self.read(OAUTH_FILE)?.with_context(|| {
            format!("--account needs --password-file, or a sign-in with `market sign-in --account {did}`")
        })?;
        let schedule = session.schedule();
        if let Some(end) = schedule.ends_at().filter(|_| schedule.ends_soon(atproto::jwt::now())) {
            let end = jiff::Timestamp::from_second(end)?;
            eprintln!("warning: the sign-in ends at {end}; renew it with `market sign-in --account {did}`");
        }
        // A stored session keeps the ID of its loopback client, so the port does not matter.
        Ok(self.page(self.client()?.as_ref(), (Ipv4Addr::LOCALHOST, 0).into())?.repository(did))
    }

    pub(super) fn client(&self) -> Result<Option<RelayedClient>> {
        self.read(CLIENT_FILE)
    }

    pub(super) fn set_client(&self, client: Option<&RelayedClient>) -> Result<()> {
        match client {
            Some(client) => self.write(CLIENT_FILE, client),
            None => self.remove(CLIENT_FILE),
        }
    }

    pub(super) fn has_session(&self) -> bool {
        [OAUTH_FILE, PASSWORD_FILE].iter().any(|name| self.directory.join(name).exists())
    }

    pub(super) fn remove_all(&self) -> Result<()> {
        [OAUTH_FILE, CLIENT_FILE, PASSWORD_FILE].into_iter().try_for_each(|name| self.remove(name))
    }

    fn page(&self, client: Option<&RelayedClient>, address: SocketAddr) -> Result<SignInPage> {
        let (scopes, resolver, store) = (market::scopes::requester(), self.resolver.clone(), Arc::new(self.clone()));
        let page = match client {
            Some(RelayedClient { relay, relay_key, client_key }) => {
                let origin = relay.public_url(&relay_key.public_key());
                SignInPage::hosted(&origin, client_key.clone(), &scopes, resolver, store)
            }
            None => SignInPage::loopback(address, &scopes, resolver, store),
        };
        page.map_err(anyhow::Error::from_boxed)
    }

    /// Serves the sign-in page on loopback, and through the relay of `client`.
    pub(super) async fn serve(
        &self,
        client: Option<&RelayedClient>,
        on_sign_in: impl Fn() + Send + Sync + 'static,
    ) -> Result<PageServer> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot serve the sign-in page")?;
        let address = listener.local_addr()?;
        let page = self.page(client, address)?;
        let service = TowerToHyperService::new(page.router(self.did.clone(), on_sign_in));
        let server =
            runtime::spawn(Config::new().serve_listener(listener, "the sign-in page", move |_| service.clone()));
        let relay_client = client.map(|client| {
            ingress_relay::Client::start(ClientOptions::new(client.relay.clone(), client.relay_key.clone(), address))
        });
        let server = PageServer { page, server, relay_client };
        if let Some(relay_client) = &server.relay_client {
            server_base::relay_exposure::first_registration(relay_client).await?;
        }
        Ok(server)
    }

    async fn lock_directory(&self) -> Result<Lock> {
        private_directory(&self.directory)?;
        Lock::acquire(&self.directory.join("lock"), LOCK_TIMEOUT).await
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.directory.join(name);
        let bytes = durable_files::ignore_not_found(std::fs::read(&path));
        let Some(bytes) = bytes.with_context(|| format!("cannot read {}", path.display()))? else { return Ok(None) };
        // The parser's error could quote a token.
        serde_json::from_slice(&bytes).map_err(|_| anyhow!("{} is damaged; delete it and sign in", path.display()))
    }

    fn write(&self, name: &str, value: &impl Serialize) -> Result<()> {
        private_directory(&self.directory)?;
        Ok(AtomicFile::new(self.directory.join(name)).mode(0o600).write_if_changed(serde_json::to_vec(value)?)?)
    }

    fn remove(&self, name: &str) -> Result<()> {
        let path = self.directory.join(name);
        durable_files::remove_if_exists(&path).with_context(|| format!("cannot delete {}", path.display()))
    }
}

#[async_trait]
impl SessionStore for Sessions {
    async fn load(&self, _did: &Did) -> Result<Option<Session>, BoxError> {
        Ok(self.read(OAUTH_FILE)?)
    }

    async fn save(&self, session: &Session) -> Result<(), BoxError> {
        Ok(self.write(OAUTH_FILE, session)?)
    }

    async fn delete(&self, _did: &Did) -> Result<(), BoxError> {
        Ok(self.remove(OAUTH_FILE)?)
    }

    /// Also publishes the metadata of a confidential client, which the account's server fetches during the refresh.
    /// The relay serves one process per key, and the lock ensures that it is this one.
    async fn lock(&self, _did: &Did) -> Result<SessionLock, BoxError> {
        let lock = self.lock_directory().await?;
        let server = match self.client()? {
            Some(client) => Some(self.serve(Some(&client), || ()).await?),
            None => None,
        };
        Ok(Box::new((server, lock)))
    }
}

#[async_trait]
impl PasswordSessionStore for Sessions {
    async fn load(&self, _did: &Did) -> Result<Option<Secret>, BoxError> {
        Ok(self.read(PASSWORD_FILE)?)
    }

    async fn save(&self, _did: &Did, session: &Secret) -> Result<(), BoxError> {
        Ok(self.write(PASSWORD_FILE, session)?)
    }

    async fn lock(&self, _did: &Did) -> Result<SessionLock, BoxError> {
        Ok(Box::new(self.lock_directory().await?))
    }
}
