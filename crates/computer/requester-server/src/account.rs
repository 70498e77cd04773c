//! Signs the requester in to its account, with a password or with OAuth. The sessions are in the vault.

use super::Config;
use super::state_file::StateFile;
use anyhow::{Context, Result, ensure};
use atproto::oauth::Session;
use atproto::{Curve, Did, Resolver};
use jiff::Timestamp;
use market::{Repository, SignInPage, VaultSessions};
use runtime::TaskSet;
use server_base::{infra, relay_exposure};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use transport::http_server::{self, TowerToHyperService};
use vault::Vault;

const CLIENT_KEY_PATH: &str = "requester-server/oauth-client-key";
const EXPOSURE: &str = "requester-sign-in";
/// Each check refreshes the tokens, which would expire in an idle requester.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone)]
pub(super) struct Account {
    pub(super) repository: Repository,
    /// `None` if the requester has a password.
    pub(super) page: Option<SignInPage>,
    /// The number of sign-ins since the start.
    pub(super) sign_ins: Arc<AtomicU64>,
}

impl Account {
    /// Binds `state` to the account at the first start. Later starts need no network.
    pub(super) async fn open(
        config: &Config,
        state: &mut StateFile,
        resolver: &Resolver,
        vault: &Arc<dyn Vault>,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let did = state.resolve(resolver, &config.account).await.context("invalid --account")?;
        let owner = state.did.as_ref().unwrap_or(&did);
        ensure!(*owner == did, "the state directory belongs to the account {owner}; use another --state for {did}");
        let account = match &config.password {
            Some(password) => {
                let sessions = Arc::new(VaultSessions(vault.clone()));
                let repository = Repository::stored_password(resolver.clone(), did, password.clone(), sessions);
                Self { repository, page: None, sign_ins: Arc::default() }
            }
            None => Self::serve_page(config, did, resolver, vault, tasks).await?,
        };
        if state.did.is_none() && account.page.is_none() {
            account.check_access().await.with_context(|| format!("cannot use --account {}", config.account))?;
        }
        state.did = Some(account.did().clone());
        let checked = account.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "session", move || checked.clone().check_periodically());
        Ok(account)
    }

    async fn serve_page(
        config: &Config,
        did: Did,
        resolver: &Resolver,
        vault: &Arc<dyn Vault>,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot serve the sign-in page")?;
        let address = listener.local_addr()?;
        let sessions = Arc::new(VaultSessions(vault.clone()));
        let scopes = format!("{} {}", market::scopes::requester(), infra::scopes(&config.record_collections)?);
        let page = match &config.sign_in_relay {
            Some(relay) => {
                let key = relay_exposure::load_or_create_key(&**vault, CLIENT_KEY_PATH, Curve::P256).await?;
                let client = relay_exposure::start(&**vault, EXPOSURE, relay.clone(), address).await?;
                // The account's server fetches the client's metadata through the relay at each refresh.
                if let Err(error) = relay_exposure::first_registration(&client).await {
                    tracing::warn!("{error:#}; check --sign-in-relay");
                }
                let page = SignInPage::hosted(client.url(), key, &scopes, resolver.clone(), sessions);
                tasks.on_shutdown("sign-in relay", async move { drop(client) });
                page
            }
            None => SignInPage::loopback(address, &scopes, resolver.clone(), sessions),
        };
        let page = page.map_err(anyhow::Error::from_boxed)?;
        let sign_ins = Arc::<AtomicU64>::default();
        let counter = sign_ins.clone();
        let router = page.router(did.clone(), move || {
            counter.fetch_add(1, Ordering::SeqCst);
        });
        let service = TowerToHyperService::new(router);
        let serving = http_server::Config::new().serve_listener(listener, "the sign-in page", move |_| service.clone());
        let server = runtime::spawn(serving);
        tasks.on_shutdown("sign-in page", async move { server.abort() });
        Ok(Self { repository: page.repository(did), page: Some(page), sign_ins })
    }

    pub(super) fn did(&self) -> &Did {
        self.repository.did()
    }

    /// Checks that the account may rent. The error names the fix.
    pub(super) async fn check_access(&self) -> market::Result<()> {
        let fix = self.sign_in_fix();
        match self.repository.check_access(&market::scopes::required_of_requester()).await {
            Err(error) if !error.is_retryable() => {
                Err(error.kind.error(format!("the requester is not signed in; {fix} ({error})")))
            }
            result => result,
        }
    }

    pub(super) fn sign_in_fix(&self) -> &'static str {
        if self.page.is_some() { "run `requester sign-in`" } else { "check --password-file" }
    }

    pub(super) async fn session_ends_soon(&self) -> bool {
        self.session().await.is_some_and(|session| session.schedule().ends_soon(atproto::jwt::now()))
    }

    /// Returns the expected end of the OAuth session, if it is known.
    pub(super) async fn session_end(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.session().await?.schedule().ends_at()?).ok()
    }

    async fn session(&self) -> Option<Session> {
        self.page.as_ref()?.client().stored_session(self.did()).await.ok()?
    }

    async fn check_periodically(self) -> Result<(), runtime::BoxError> {
        loop {
            if let Err(error) = self.check_access().await {
                tracing::warn!("{error}");
            }
            if self.session_ends_soon().await {
                tracing::warn!("the sign-in ends soon; renew it with `requester sign-in`");
            }
            tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
        }
    }
}
