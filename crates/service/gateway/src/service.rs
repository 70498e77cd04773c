//! The gateway's shared state and its tasks.
//!
//! The gateway is the public API and web console for managing clusters. Accounts are keyed by DID, the user's permanent
//! AT Protocol ID. Each `Leases` map counts an account's concurrent uses of something.

use crate::app_cache::AppCache;
use crate::downloads::Downloads;
use crate::export_links::ExportLinks;
use crate::issuers::flow::PendingIssuerSignIn;
use crate::limits::{Leases, RateLimiter};
use crate::methods::device_login::DeviceLogin;
use crate::pending::PendingLogins;
use crate::policy::PolicyChecker;
use crate::sessions::Sessions;
use crate::sign_in::PendingSignIn;
use crate::site::Site;
use crate::{
    Account, AccountDirectory, ControlPlane, ErrorKind, Options, Result, StartError, TlsFiles, listener, sweep,
};
use api::account::Denial;
use atproto::service_auth::{Verifier, VerifierOptions};
use atproto::{Did, Handle, HttpClient, Resolver, oauth};
use runtime::{BackoffOptions, KeyedGuard, KeyedMutex, KeyedRefs, Shutdown, TaskPolicy, TaskSet};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::UnixListener;
use tokio::sync::{Mutex, Notify};
use transport::tcp::Listener;
use vault::Vault;

const SIGN_INS_PREFIX: &str = "gateway/sign-ins/";
const ISSUER_SIGN_INS_PREFIX: &str = "gateway/issuer-sign-ins/";
const DEVICE_LOGINS_PREFIX: &str = "gateway/device-logins/";
const CONSOLE_LINKS_PREFIX: &str = "gateway/console-links/";
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// At the account limit, the accounts are counted again at most this often.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(10);

/// Code that only reads accounts is generic over `C`, so that its tests need no whole [`ControlPlane`].
pub(crate) struct Gateway<C: ?Sized = dyn ControlPlane> {
    pub(crate) options: Options,
    pub(crate) site: Site,
    /// Set if the operator's console is not at the public URL.
    pub(crate) own_operator_site: Option<Site>,
    pub(crate) control_plane: Arc<C>,
    pub(crate) shutdown: Shutdown,
    pub(crate) resolver: Resolver,
    pub(crate) verifier: Verifier,
    pub(crate) oauth: oauth::Client,
    pub(crate) policy: PolicyChecker,
    pub(crate) sessions: Sessions,
    /// Unfinished browser sign-ins.
    pub(crate) sign_ins: PendingLogins<PendingSignIn>,
    /// Unfinished browser sign-ins through an issuer.
    pub(crate) issuer_sign_ins: PendingLogins<PendingIssuerSignIn>,
    /// Unfinished command-line logins.
    pub(crate) device_logins: PendingLogins<DeviceLogin>,
    /// The operator's unused links to the console.
    pub(crate) console_links: PendingLogins<()>,
    pub(crate) started_at: jiff::Timestamp,
    pub(crate) address_rates: RateLimiter<IpAddr>,
    /// Limits the lookups of the replica that owns a request's account.
    pub(crate) routing_rates: RateLimiter<IpAddr>,
    pub(crate) account_rates: RateLimiter<Did>,
    /// Limits `listBidders`, which reads from many servers.
    pub(crate) bidder_search_rates: RateLimiter<Did>,
    pub(crate) downloads: Downloads,
    pub(crate) export_links: ExportLinks,
    pub(crate) app_cache: AppCache,
    pub(crate) calls: Leases<Did>,
    /// Calls that revoke credentials. They are counted apart from `calls`, so that other calls cannot block them.
    pub(crate) revocations: Leases<Did>,
    pub(crate) subscriptions: Leases<Did>,
    pub(crate) proxy_reads: Leases<Did>,
    pub(crate) terminals: Leases<Did>,
    /// The copies that the members and tokens of the operator account run.
    pub(crate) delegated_transfers: Leases<Did>,
    /// The registry requests that run or wait.
    pub(crate) registry_requests: Leases<Did>,
    pub(crate) registry_turns: runtime::KeyedSemaphore<Did>,
    /// An account searches its workloads for images in one call at a time, because a search holds up to 32 MB.
    pub(crate) image_searches: runtime::KeyedSemaphore<Did>,
    /// Tells an account's open streams to check their credentials again.
    pub(crate) sign_outs: KeyedRefs<Did, Notify>,
    account_locks: KeyedMutex<Did>,
    /// An upper bound on the number of accounts, and the time of the last exact count.
    account_count: Mutex<Option<(usize, Instant)>>,
}

/// Starts a gateway, which stops when `tasks` shuts down. Returns a handle with which other components apply its rules for
/// accounts. The clients of `socket` act as the operator account.
pub async fn start(
    listener: Listener,
    socket: Option<Arc<UnixListener>>,
    control_plane: Arc<dyn ControlPlane>,
    vault: Arc<dyn Vault>,
    options: Options,
    tasks: &mut TaskSet,
) -> Result<crate::Admission, StartError> {
    let tls = options.tls.as_ref().map(TlsFiles::load).transpose()?.map(Arc::new);
    let gateway = Arc::new(Gateway::new(control_plane, vault, options, tasks.shutdown().clone()).await?);
    let address = listener.local_addr().ok().map(tracing::field::display);
    tracing::info!(address, url = %gateway.site.origin, did = %gateway.site.did(), "serving the gateway");
    listener::serve_replicas(&gateway, listener.drain().clone(), tasks);
    crate::methods::account_recovery::shared_accounts::serve_replicas(&gateway, tasks);
    crate::webhooks::connect(&gateway);
    if let Some(socket) = socket {
        let drain = listener.drain().clone();
        spawn(tasks, "gateway socket", gateway.clone(), move |gateway| {
            listener::serve_socket(gateway, socket.clone(), drain.clone())
        });
    }
    spawn(tasks, "gateway", gateway.clone(), move |gateway| listener::serve(gateway, listener.clone(), tls.clone()));
    spawn(tasks, "gateway expiry", gateway.clone(), expire_periodically);
    spawn(tasks, "gateway sweep", gateway.clone(), sweep::run);
    spawn(tasks, "gateway admission sweep", gateway.clone(), sweep::check_admissions);
    // Only renting uses the tokens. A gateway without it may be a restored copy of one that still does.
    if gateway.options.renting.is_some() {
        spawn(tasks, "gateway token refresh", gateway.clone(), crate::tokens::refresh_periodically);
    }
    Ok(crate::Admission(gateway))
}

/// Spawns a task that is cancelled at shutdown.
fn spawn<F>(tasks: &mut TaskSet, name: &str, gateway: Arc<Gateway>, run: impl Fn(Arc<Gateway>) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    tasks.spawn(name, TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (shutdown, task) = (gateway.shutdown.clone(), run(gateway.clone()));
        async move {
            shutdown.unless_triggered(task).await;
            Ok(())
        }
    });
}

/// Frees the memory of clients that have become idle, and deletes expired logins.
async fn expire_periodically(gateway: Arc<Gateway>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let now = Instant::now();
        gateway.address_rates.expire(now);
        gateway.routing_rates.expire(now);
        gateway.account_rates.expire(now);
        gateway.bidder_search_rates.expire(now);
        gateway.downloads.rates.expire(now);
        gateway.policy.expire(now);
        gateway.resolver.remove_expired();
        let expired = tokio::try_join!(
            gateway.sign_ins.expire(now),
            gateway.issuer_sign_ins.expire(now),
            gateway.console_links.expire(now),
            gateway.device_logins.expire(now)
        );
        if let Err(error) = expired {
            tracing::debug!(%error, "cannot delete expired logins; the next sweep does");
        }
        // The leader creates the accounts, so any other replica's count becomes too low.
        if !gateway.is_leader() {
            *gateway.account_count.lock().await = None;
        }
    }
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    pub(crate) async fn new(
        control_plane: Arc<C>,
        vault: Arc<dyn Vault>,
        options: Options,
        shutdown: Shutdown,
    ) -> Result<Self, StartError> {
        let site = Site::new(options.public_url.clone());
        let resolver = Resolver::new(HttpClient::new(options.http.clone()), options.resolver.clone());
        let oauth = match &options.renting {
            Some(renting) => renting.oauth_client(),
            None => crate::oauth_client(&options, resolver.clone(), vault.clone(), "").await?,
        };
        let sessions = Sessions::new(vault.clone());
        let audiences = [site.audiences(), options.audiences.clone()].concat();
        Ok(Self {
            shutdown,
            verifier: Verifier::new(resolver.clone(), VerifierOptions::new(audiences)),
            oauth,
            policy: PolicyChecker::new(&options, resolver.clone(), vault.clone()),
            sign_ins: PendingLogins::new(vault.clone(), SIGN_INS_PREFIX, &options.limits),
            issuer_sign_ins: PendingLogins::new(vault.clone(), ISSUER_SIGN_INS_PREFIX, &options.limits),
            console_links: PendingLogins::new(vault.clone(), CONSOLE_LINKS_PREFIX, &options.limits),
            own_operator_site: crate::operator_site::generate(&options),
            started_at: jiff::Timestamp::now(),
            device_logins: PendingLogins::new(vault, DEVICE_LOGINS_PREFIX, &options.limits),
            address_rates: RateLimiter::new(options.limits.requests_per_second),
            routing_rates: RateLimiter::new(options.limits.requests_per_second),
            account_rates: RateLimiter::new(options.limits.requests_per_second),
            bidder_search_rates: RateLimiter::new(NonZeroU32::MIN),
            downloads: Downloads::new(options.download_dirs.clone()),
            app_cache: AppCache::default(),
            export_links: ExportLinks::default(),
            calls: Leases::new(),
            revocations: Leases::new(),
            subscriptions: Leases::new(),
            proxy_reads: Leases::new(),
            terminals: Leases::new(),
            delegated_transfers: Leases::new(),
            registry_requests: Leases::new(),
            image_searches: runtime::KeyedSemaphore::new(1),
            registry_turns: runtime::KeyedSemaphore::new(options.limits.registry_requests_per_account),
            sign_outs: KeyedRefs::default(),
            account_locks: KeyedMutex::default(),
            account_count: Mutex::default(),
            options,
            site,
            control_plane,
            resolver,
            sessions,
        })
    }

    /// Serializes the issuing and revoking of one account's sessions and certificates.
    pub(crate) async fn lock_account(&self, did: &Did) -> KeyedGuard<Did> {
        self.account_locks.lock(did.clone()).await
    }

    /// Ends the streams of deleted sessions. Revokes the OAuth tokens unless the account has another session, or needs
    /// them to rent or release nodes on other hosts.
    pub(crate) async fn finish_sign_out(&self, did: &Did) -> Result<()> {
        self.sign_outs.acquire(did.clone()).value().notify_waiters();
        if self.sessions.list(did).await?.is_empty() {
            self.revoke_tokens_unless_needed(did).await?;
        }
        Ok(())
    }
}

impl Gateway {
    /// Whether the configuration names this account as an operator. `handle` is the one from its last sign-in.
    pub(crate) async fn is_operator(&self, did: &Did, handle: Option<&Handle>) -> bool {
        self.policy.is_operator(did, handle).await.unwrap_or(false)
    }

    /// Creates the account if it is missing and the account limit allows it, and records its handle.
    pub(crate) async fn ensure_account(&self, did: &Did, handle: Option<&Handle>) -> Result<Account> {
        let _lock = self.lock_account(did).await;
        if self.control_plane.account(did).await?.is_none() {
            self.reserve_account().await?;
        }
        self.control_plane.ensure_account(did, handle).await
    }

    /// Counts one new account against the limit. Deletions are not tracked, so the accounts are recounted at the limit.
    async fn reserve_account(&self) -> Result<()> {
        let limit = self.policy.rules().max_accounts;
        let mut cached = self.account_count.lock().await;
        let current = match *cached {
            Some((count, counted_at)) if count < limit || counted_at.elapsed() < RECOUNT_INTERVAL => {
                (count, counted_at)
            }
            _ => (self.control_plane.account_dids().await?.len(), Instant::now()),
        };
        let (count, _) = cached.insert(current);
        if *count >= limit {
            return Err(ErrorKind::Forbidden.with("this gateway has reached its account limit; contact its operator"));
        }
        *count += 1;
        Ok(())
    }

    /// Blocks an account, revokes its certificates and ends its sessions and streams. Its members, invitations and
    /// tokens are kept, and work again when the block is lifted. The operator account is never blocked.
    pub(crate) async fn revoke_account(&self, did: &Did, reason: Denial) -> Result<()> {
        let _lock = self.lock_account(did).await;
        self.control_plane.deny(did, reason).await?;
        tracing::info!(%did, ?reason, "revoked an account's credentials");
        self.sessions.delete_sign_ins(did).await?;
        self.revoke_shared_kubeconfigs(did, None).await?;
        self.finish_sign_out(did).await
    }
}
