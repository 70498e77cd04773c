//! Gives a browser that has just been admitted the cookies of the cluster's other host names, so that a page can call them.
//!
//! A page of the proxy posts a one-time code to each of them. Unlike a chain of redirects, this survives a host name whose
//! DNS record or certificate does not work.

use super::sign_in::{INVALID_CODE, MEMBER_COOKIE_LIFETIME};
use super::{OwnResponse, Request, cors_response, finish_response, page, redirect};
use crate::access::{cookies, origins};
use crate::error::Error;
use crate::private_routes::Destination;
use api::access::tickets::{self, Audience, CALLBACK_PATH, Callback, Subject};
use api::ingress::is_host_pattern;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

const MAX_OTHER_HOSTS: usize = 16;
/// Limits the work for a cluster whose routes have many names that it does not own.
const MAX_EXAMINED_HOSTS: usize = 1024;
const CODE_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

const OTHER_SITE: Error = Error::Forbidden("only a page of the same cluster can post a sign-in code");

/// Returns the state that a posted code is signed for. The prefix keeps a code of the gateway from being posted, which
/// would skip the check of the browser's nonce.
fn signed_state(state: &str) -> String {
    format!("posted:{state}")
}

/// Whether two host names end with the same two labels. Otherwise they are different sites, and a browser ignores the
/// cookie in the response to a script's request.
fn may_be_same_site(first: &str, second: &str) -> bool {
    first.rsplit('.').take(2).eq(second.rsplit('.').take(2))
}

impl Request<'_> {
    /// Sets the cookies of this host name, and sends the client to `path`.
    pub(super) async fn continue_to(
        &self,
        path: &str,
        subject: &Subject,
        set_cookies: &[String],
    ) -> Result<OwnResponse, Error> {
        let hosts = if origins::is_page_load(self.head) { self.other_hosts(subject).await } else { Vec::new() };
        if hosts.is_empty() {
            return redirect(path, set_cookies);
        }
        let access = &self.context.access;
        let key = access.key().await?;
        let claim = subject.to_string();
        let expires_at = Timestamp::now() + CODE_LIFETIME;
        let mut posts = Vec::new();
        for host in hosts {
            let origin = access.origin_of(&host);
            let state = tickets::random_token();
            let code = key.sign(&self.site.object, Audience::Code(&origin, &signed_state(&state)), &claim, expires_at);
            let query = serde_urlencoded::to_string(Callback { state, code })
                .map_err(|error| Error::Unavailable(error.to_string()))?;
            posts.push(page::Post { url: format!("{origin}{CALLBACK_PATH}"), query });
        }
        finish_response(page::render(path, &posts)?, set_cookies)
    }

    async fn other_hosts(&self, subject: &Subject) -> Vec<String> {
        let context = self.context;
        let cluster = &self.site.cluster;
        // The visitor's next request would load the cluster too, and reports these errors.
        if context.check_monthly_limits(cluster).is_err() || context.load(cluster).await.is_err() {
            return Vec::new();
        }
        let mut default_hosts = vec![context.hosts.subdomain_of(cluster)];
        default_hosts.extend(self.site.object.own_hosts().map(str::to_owned));
        let hosts = context.routes.hosts(cluster, default_hosts).await;
        let examined = hosts.into_iter().take(MAX_EXAMINED_HOSTS);
        examined.filter(|host| self.gets_code(host) && self.opens_host(subject, host)).take(MAX_OTHER_HOSTS).collect()
    }

    /// The cookie of a link that does not open a host name would replace the cookie of a link that does.
    fn opens_host(&self, subject: &Subject, host: &str) -> bool {
        self.site.opens_private_routes(subject, host)
            || self.is_private_only_by_cluster(&Destination::new(&self.site.cluster, host, None))
    }

    fn gets_code(&self, host: &str) -> bool {
        host != self.target.host
            && is_host_pattern(host)
            && !host.starts_with('*')
            && may_be_same_site(host, &self.target.host)
            && self.context.hosts.owner(host).as_ref() == Some(&self.site.cluster)
    }

    /// Exchanges a code from the page of another host name for the cookie of this one.
    pub(super) async fn accept_posted_code(&self) -> Result<OwnResponse, Error> {
        // Another site could otherwise plant its own session in the browser.
        let page_origin = self.own_origin().ok_or(OTHER_SITE)?;
        let access = &self.context.access;
        let query = self.head.uri.query().unwrap_or_default();
        let Callback { state, code } = serde_urlencoded::from_str(query).map_err(|_| INVALID_CODE)?;
        let state = signed_state(&state);
        let origin = access.origin_of(&self.target.host);
        let key = access.key().await?;
        let claim = key.verify(&self.site.object, Audience::Code(&origin, &state), &code, Timestamp::now());
        let subject = claim.and_then(Subject::parse).ok_or(INVALID_CODE)?;
        if !access.spend_code(&state) || access.check(&self.site, &subject).await?.is_none() {
            return Err(INVALID_CODE);
        }
        let (name, expires_at) = match &subject {
            Subject::Session(_) => (cookies::MEMBER, Timestamp::now() + MEMBER_COOKIE_LIFETIME),
            Subject::Credential(id) => {
                (cookies::LINK, self.site.credential(id).and_then(|link| link.expires_at).ok_or(INVALID_CODE)?)
            }
            Subject::Server => return Err(INVALID_CODE),
        };
        let cookie = self.ticket_cookie(name, &subject, expires_at).await?;
        finish_response(cors_response(page_origin), &[cookie])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_stays_within_the_site() {
        assert!(may_be_same_site("shop.example.com", "example.com"));
        assert!(may_be_same_site("web.shop.apps.test", "api.shop.apps.test"));
        assert!(!may_be_same_site("shop.example.com", "shop.other-example.com"));
        assert!(!may_be_same_site("localhost", "shop.localhost"));
    }
}
