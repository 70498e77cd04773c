//! Decides whether a visitor of a private cluster still has access.
//!
//! The settings come from the cached Cluster objects, and a visitor's ticket names a *subject*: a share link, a header
//! secret, or a session of the gateway. Only the check of a session, or of the member who has created a link or a
//! secret, reads the store, once per recheck interval.

pub(crate) mod cookies;
pub(crate) mod headers;
pub(crate) mod local_user;
pub(crate) mod origins;

use crate::Clusters;
use crate::error::Error;
use api::Cluster;
use api::access::tickets::{Key, Subject, Visitor};
use api::access::{Credential, Rules};
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use k8s_openapi::jiff::Timestamp;
use lru::LruCache;
use parking_lot::Mutex;
use runtime::BoxError;
use std::fmt::Debug;
use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;

const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const MAX_CACHED_RULES: NonZeroUsize = NonZeroUsize::new(512).expect("512 is not zero");
const MAX_CACHED_SESSIONS: NonZeroUsize = NonZeroUsize::new(4096).expect("4096 is not zero");
/// A code lasts a minute, and only admitted visitors can obtain one.
const MAX_SPENT_CODES: NonZeroUsize = NonZeroUsize::new(4096).expect("4096 is not zero");

/// The server's key for tickets, and its knowledge of members.
#[async_trait]
pub trait Visitors: Debug + Send + Sync + 'static {
    /// Returns the key, which all replicas share.
    async fn key(&self) -> Result<Key, BoxError>;

    /// Returns the URL at which members sign in, once that is possible.
    fn sign_in_url(&self) -> Option<String>;

    /// Returns the visitor, if a session of the gateway has access to `cluster`.
    async fn check_session(&self, cluster: &Cluster, session: &str) -> Result<Option<Visitor>, BoxError>;

    /// Whether the share links and header secrets that the member `author` has created in `cluster` admit visitors.
    async fn check_author(&self, cluster: &Cluster, author: &str) -> Result<bool, BoxError>;
}

/// The configuration of share links and of the members' sign-in.
#[derive(Debug)]
pub struct PrivateSites {
    /// How long the result of a session's check is used, and how often an open stream is checked.
    pub recheck_interval: Duration,
    visitors: Arc<dyn Visitors>,
    uses_https: bool,
    port: Option<u16>,
}

impl PrivateSites {
    /// `url_pattern` has the scheme and the port at which browsers reach the proxy, as in `https://*.example.com:8443`.
    pub fn new(visitors: Arc<dyn Visitors>, url_pattern: &str) -> Self {
        Self {
            recheck_interval: RECHECK_INTERVAL,
            visitors,
            uses_https: url_pattern.starts_with("https:"),
            port: url_pattern.rsplit(':').next().and_then(|port| port.parse().ok()),
        }
    }
}

/// A cluster with its decoded rules.
pub(crate) struct Site {
    pub(crate) cluster: Arc<str>,
    pub(crate) object: Arc<Cluster>,
    pub(crate) rules: Arc<Rules>,
}

impl Site {
    /// Returns a share link or header secret that has neither expired nor been revoked.
    pub(crate) fn credential(&self, id: &str) -> Option<&Credential> {
        let found = self.rules.credentials.iter().find(|credential| credential.id == id);
        found.filter(|credential| credential.is_valid_at(Timestamp::now()))
    }

    /// Whether a subject that has access to the cluster also has it to the private routes of a host name.
    pub(crate) fn opens_private_routes(&self, subject: &Subject, host: &str) -> bool {
        match subject {
            Subject::Credential(id) => self.credential(id).is_some_and(|found| found.opens_private_routes_of(host)),
            Subject::Session(_) | Subject::Server => true,
        }
    }
}

/// The reason why a request was admitted.
#[derive(Clone)]
pub(crate) enum Grant {
    /// The cluster and the route were public.
    Public,
    /// The request had this exempt path.
    ExemptPath(String),
    Subject(Subject),
}

/// An admitted request.
pub(crate) struct Visit {
    pub(crate) grant: Grant,
    pub(crate) visitor: Visitor,
}

struct CachedRules {
    /// The version of the Cluster from which they were decoded.
    object: Weak<Cluster>,
    rules: Arc<Rules>,
}

/// One check of a session or an author, which concurrent requests share.
struct SessionCheck {
    started_at: Instant,
    result: OnceCell<Option<Visitor>>,
}

/// A logical cluster, and the path of a session or the DID of an author.
type SessionKey = (Arc<str>, String);

pub(crate) struct Access {
    clusters: Arc<dyn Clusters>,
    sites: Option<PrivateSites>,
    key: OnceCell<Key>,
    rules: Mutex<LruCache<Arc<str>, CachedRules>>,
    sessions: Mutex<LruCache<SessionKey, Arc<SessionCheck>>>,
    /// The states of the sign-ins whose code was used.
    spent_codes: Mutex<LruCache<String, ()>>,
}

impl Access {
    pub(crate) fn new(clusters: Arc<dyn Clusters>, sites: Option<PrivateSites>) -> Arc<Self> {
        Arc::new(Self {
            clusters,
            sites,
            key: OnceCell::new(),
            rules: Mutex::new(LruCache::new(MAX_CACHED_RULES)),
            sessions: Mutex::new(LruCache::new(MAX_CACHED_SESSIONS)),
            spent_codes: Mutex::new(LruCache::new(MAX_SPENT_CODES)),
        })
    }

    /// Returns `None` for a public route of a public cluster. Fails if the cluster's settings are unknown.
    pub(crate) fn private_site(&self, cluster: &Arc<str>, is_private_route: bool) -> Result<Option<Site>, Error> {
        let object = self.clusters.get(cluster).ok_or(Error::Moved)?;
        if !object.is_private() && !is_private_route {
            return Ok(None);
        }
        let rules = self.rules_of(cluster, &object).ok_or_else(|| {
            Error::Unavailable("the cluster's access rules are damaged, or were written by a newer release".to_owned())
        })?;
        Ok(Some(Site { cluster: cluster.clone(), object, rules }))
    }

    fn rules_of(&self, cluster: &Arc<str>, object: &Arc<Cluster>) -> Option<Arc<Rules>> {
        if let Some(cached) = self.rules.lock().get(cluster)
            && std::ptr::eq(cached.object.as_ptr(), Arc::as_ptr(object))
        {
            return Some(cached.rules.clone());
        }
        let rules = Arc::new(object.access_rules()?);
        self.rules.lock().put(cluster.clone(), CachedRules { object: Arc::downgrade(object), rules: rules.clone() });
        Some(rules)
    }

    /// Whether browsers reach the proxy over HTTPS, which `__Host-` cookies need.
    pub(crate) fn uses_https(&self) -> bool {
        self.sites.as_ref().is_some_and(|sites| sites.uses_https)
    }

    /// Returns the origin of a host name. It ignores the port in the request, which can be another tenant's LoadBalancer.
    pub(crate) fn origin_of(&self, host: &str) -> String {
        let scheme = if self.uses_https() { "https" } else { "http" };
        match self.sites.as_ref().and_then(|sites| sites.port) {
            Some(port) => format!("{scheme}://{host}:{port}"),
            None => format!("{scheme}://{host}"),
        }
    }

    pub(crate) fn sign_in_url(&self) -> Option<String> {
        self.sites.as_ref()?.visitors.sign_in_url()
    }

    fn visitors(&self) -> Result<&dyn Visitors, Error> {
        let sites = self.sites.as_ref().ok_or(Error::Unauthorized("this server accepts only header secrets"))?;
        Ok(&*sites.visitors)
    }

    fn recheck_interval(&self) -> Duration {
        self.sites.as_ref().map_or(RECHECK_INTERVAL, |sites| sites.recheck_interval)
    }

    pub(crate) async fn key(&self) -> Result<&Key, Error> {
        let visitors = self.visitors()?;
        self.key.get_or_try_init(|| visitors.key()).await.map_err(undecided)
    }

    /// Returns the visitor, if `subject` still has access.
    pub(crate) async fn check(&self, site: &Site, subject: &Subject) -> Result<Option<Visitor>, Error> {
        match subject {
            Subject::Credential(id) => self.check_credential(site, id).await,
            Subject::Session(path) => self.check_session(site, path).await,
            Subject::Server => Ok(Some(Visitor::default())),
        }
    }

    async fn check_credential(&self, site: &Site, id: &str) -> Result<Option<Visitor>, Error> {
        let Some(credential) = site.credential(id) else { return Ok(None) };
        let Some(author) = &credential.created_by else { return Ok(Some(Visitor::default())) };
        let visitors = self.visitors()?;
        let check = self.current_check((site.cluster.clone(), author.clone()));
        let check_author = || async {
            if !visitors.check_author(&site.object, author).await? {
                return Ok::<_, BoxError>(None);
            }
            Ok(Some(Visitor::default()))
        };
        check.result.get_or_try_init(check_author).await.cloned().map_err(undecided)
    }

    async fn check_session(&self, site: &Site, path: &str) -> Result<Option<Visitor>, Error> {
        let visitors = self.visitors()?;
        let check = self.current_check((site.cluster.clone(), path.to_owned()));
        let result = check.result.get_or_try_init(|| visitors.check_session(&site.object, path)).await;
        result.cloned().map_err(undecided)
    }

    fn current_check(&self, key: SessionKey) -> Arc<SessionCheck> {
        let mut sessions = self.sessions.lock();
        if let Some(check) = sessions.get(&key)
            && check.started_at.elapsed() < self.recheck_interval()
        {
            return check.clone();
        }
        let check = Arc::new(SessionCheck { started_at: Instant::now(), result: OnceCell::new() });
        sessions.put(key, check.clone());
        check
    }

    /// Discards the last result for a subject. An earlier refusal would send a new member back to the sign-in.
    pub(crate) fn forget(&self, site: &Site, subject: &Subject) {
        if let Subject::Session(path) = subject {
            self.sessions.lock().pop(&(site.cluster.clone(), path.clone()));
        }
    }

    /// Returns whether this is the first use of the code of a sign-in.
    pub(crate) fn spend_code(&self, state: &str) -> bool {
        self.spent_codes.lock().put(state.to_owned(), ()).is_none()
    }

    /// Completes when a stream to `host` that was admitted with `grant` must end.
    pub(crate) fn wait_for_end(
        self: &Arc<Self>,
        cluster: &Arc<str>,
        host: String,
        grant: &Grant,
        is_private_route: impl Fn() -> bool + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let access = self.clone();
        let cluster = cluster.clone();
        let grant = grant.clone();
        Box::pin(async move {
            loop {
                tokio::time::sleep(access.recheck_interval()).await;
                let is_private_route = is_private_route();
                if !Box::pin(access.is_still_valid(&cluster, &host, &grant, is_private_route)).await {
                    return;
                }
            }
        })
    }

    async fn is_still_valid(&self, cluster: &Arc<str>, host: &str, grant: &Grant, is_private_route: bool) -> bool {
        let site = match self.private_site(cluster, is_private_route) {
            Ok(Some(site)) => site,
            Ok(None) => return true,
            // The streams of a public cluster outlast its move to another replica.
            Err(error) => return matches!((error, grant), (Error::Moved, Grant::Public)),
        };
        match grant {
            Grant::Public => false,
            Grant::ExemptPath(path) => site.rules.is_exempt(path),
            Grant::Subject(subject) if is_private_route && !site.opens_private_routes(subject, host) => false,
            Grant::Subject(subject) => matches!(self.check(&site, subject).await, Ok(Some(_))),
        }
    }
}

fn undecided(error: BoxError) -> Error {
    tracing::warn!(error = runtime::error_chain(&*error), "cannot check the visitor of a private cluster");
    Error::Unavailable("your access cannot be checked now".to_owned())
}
