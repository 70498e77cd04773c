//! Gives a browser the cookie of a host name, in exchange for a share link or for the gateway's one-time code.

use super::{OwnResponse, Request, finish_response, redirect};
use crate::access::{Site, cookies};
use crate::error::{Error, Recipient};
use api::access::CredentialKind;
use api::access::tickets::{self, Audience, Callback, SignInRequest, Subject};
use http::request::Parts;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;

/// The cookie of a member also ends with the member's session.
pub(super) const MEMBER_COOKIE_LIFETIME: SignedDuration = SignedDuration::from_hours(7 * 24);
/// The cookie of a share link outlasts its ticket, so that its guest learns that the link has ended.
const ENDED_LINK_LIFETIME: SignedDuration = SignedDuration::from_hours(30 * 24);
const ATTEMPT_LIFETIME: SignedDuration = SignedDuration::from_mins(30);
/// A browser keeps at most this many unfinished sign-ins for a host name, which limits the size of its requests.
const MAX_ATTEMPTS: usize = 8;
/// After a sign-in, a longer path is replaced with `/`.
const MAX_RETURN_PATH_BYTES: usize = 2048;
const ATTEMPT_ID_DIGITS: usize = 12;
const COOKIE_VALUE: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b',').add(b';').add(b'\\').add(b'%');

const NO_SIGN_IN: Error = Error::Unauthorized("members cannot sign in now");
const INVALID_LINK: Error = Error::LinkEnded { sign_in_url: None };
pub(super) const INVALID_CODE: Error = Error::SignInExpired("this sign-in has expired or was already used");
const OTHER_BROWSER: Error = Error::SignInExpired("this browser has not started this sign-in, or it refuses cookies");

/// The parameters of a share link.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LinkQuery {
    token: String,
    /// A path of the same host name.
    pub(super) path: String,
}

impl LinkQuery {
    pub(super) fn of(head: &Parts) -> Self {
        let Self { token, path } = serde_urlencoded::from_str(head.uri.query().unwrap_or_default()).unwrap_or_default();
        Self { token, path: local_path(&path).to_owned() }
    }
}

/// Returns `/` instead of a path that a browser could resolve to another host.
fn local_path(path: &str) -> &str {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && path.starts_with('/') && !path.starts_with("//") { path } else { "/" }
}

impl Request<'_> {
    pub(super) async fn open_link(&self) -> Result<OwnResponse, Error> {
        let Site { object, rules, .. } = &self.site;
        let query = LinkQuery::of(self.head);
        let link = rules.find(object, CredentialKind::Link, &query.token, Timestamp::now()).ok_or(INVALID_LINK)?;
        let expires_at = link.expires_at.ok_or(INVALID_LINK)?;
        let subject = Subject::Credential(link.id.clone());
        self.context.access.check(&self.site, &subject).await?.ok_or(INVALID_LINK)?;
        let cookie = self.ticket_cookie(cookies::LINK, &subject, expires_at).await?;
        self.continue_to(&query.path, &subject, &[cookie]).await
    }

    /// Sends the browser to the gateway, unless it has the cookie of a share link that has ended. The
    /// path to return to stays in the browser, together with the nonce.
    pub(super) async fn start_sign_in(&self) -> Result<OwnResponse, Error> {
        let access = &self.context.access;
        let Site { cluster, object, .. } = &self.site;
        let url = access.sign_in_url().ok_or(NO_SIGN_IN)?;
        let key = access.key().await?;
        let nonce = tickets::random_token();
        let state = tickets::digest(&nonce);
        let origin = access.origin_of(&self.target.host);

        let mut path = utf8_percent_encode(self.target.path_and_query.as_str(), COOKIE_VALUE).to_string();
        if path.len() > MAX_RETURN_PATH_BYTES {
            path.clear();
        }
        let attempts: Vec<&str> = self.attempts().map(|(name, _)| name).collect();
        let excess = (attempts.len() + 1).saturating_sub(MAX_ATTEMPTS).min(MAX_ATTEMPTS);
        let mut set_cookies: Vec<String> = attempts[..excess].iter().map(|name| self.deleted_cookie(name)).collect();
        let name = format!("{}{}", cookies::ATTEMPT_PREFIX, &state[..ATTEMPT_ID_DIGITS]);
        let value = format!("{nonce}.{path}");
        set_cookies.push(cookies::set(&name, &value, ATTEMPT_LIFETIME.as_secs(), access.uses_https()));

        let ticket = key.sign(object, Audience::SignIn(&origin, &state), "", Timestamp::now() + ATTEMPT_LIFETIME);
        let name = object.metadata.name.clone().unwrap_or_default();
        let request = SignInRequest { cluster: cluster.to_string(), name, origin, state, ticket };
        let query = serde_urlencoded::to_string(&request).map_err(|error| Error::Unavailable(error.to_string()))?;
        let url = format!("{url}?{query}");
        let has_ended_link = self.has_link_cookie() && self.identify_by_cookie().await?.is_none();
        if !has_ended_link {
            return redirect(&url, &set_cookies);
        }
        let recipient = Recipient::of(&self.head.uri, &self.head.headers);
        finish_response(Error::LinkEnded { sign_in_url: Some(url) }.into_response(&recipient), &set_cookies)
    }

    fn has_link_cookie(&self) -> bool {
        cookies::own(&self.head.headers, self.context.access.uses_https()).any(|(name, _)| name == cookies::LINK)
    }

    pub(super) async fn finish_sign_in(&self) -> Result<OwnResponse, Error> {
        let access = &self.context.access;
        let query = self.head.uri.query().unwrap_or_default();
        let Callback { state, code } = serde_urlencoded::from_str(query).map_err(|_| INVALID_CODE)?;
        let origin = access.origin_of(&self.target.host);
        let key = access.key().await?;
        let claim = key.verify(&self.site.object, Audience::Code(&origin, &state), &code, Timestamp::now());
        let Some(subject) = claim.and_then(Subject::parse) else {
            return self.resume_stale_tab(&state, INVALID_CODE).await;
        };
        // A code that has reached the wrong browser is spent too, so the one that started the sign-in cannot use it.
        if !access.spend_code(&state) {
            return self.resume_stale_tab(&state, INVALID_CODE).await;
        }
        let Some((attempt, path)) = self.find_attempt(&state) else {
            return self.resume_stale_tab(&state, OTHER_BROWSER).await;
        };
        access.forget(&self.site, &subject);
        if access.check(&self.site, &subject).await?.is_none() {
            return Err(Error::NotMember);
        }
        let cookie = self.ticket_cookie(cookies::MEMBER, &subject, Timestamp::now() + MEMBER_COOKIE_LIFETIME).await?;
        let mut set_cookies = vec![cookie, self.deleted_cookie(attempt)];
        if self.has_link_cookie() {
            set_cookies.push(self.deleted_cookie(cookies::LINK));
        }
        self.continue_to(&path, &subject, &set_cookies).await
    }

    /// Responds to a callback that cannot be used. The browser may have a valid cookie by now, from another tab.
    async fn resume_stale_tab(&self, state: &str, refusal: Error) -> Result<OwnResponse, Error> {
        if self.identify_by_cookie().await?.is_none() {
            return Err(refusal);
        }
        match self.find_attempt(state) {
            Some((attempt, path)) => redirect(&path, &[self.deleted_cookie(attempt)]),
            None => redirect("/", &[]),
        }
    }

    /// The names and values of the cookies of unfinished sign-ins. Browsers send the oldest first.
    fn attempts(&self) -> impl Iterator<Item = (&str, &str)> {
        let own = cookies::own(&self.head.headers, self.context.access.uses_https());
        own.filter(|(name, _)| name.starts_with(cookies::ATTEMPT_PREFIX))
    }

    /// Returns the name of the cookie that has the nonce of `state`, and the path to return to.
    fn find_attempt(&self, state: &str) -> Option<(&str, String)> {
        let id = state.get(..ATTEMPT_ID_DIGITS)?;
        let (name, value) = self.attempts().find(|(name, _)| name.ends_with(id))?;
        let (nonce, encoded_path) = value.split_once('.')?;
        let path = percent_decode_str(encoded_path).decode_utf8_lossy();
        (tickets::digest(nonce) == state).then(|| (name, local_path(&path).to_owned()))
    }

    pub(super) async fn ticket_cookie(
        &self,
        name: &str,
        subject: &Subject,
        expires_at: Timestamp,
    ) -> Result<String, Error> {
        let access = &self.context.access;
        let key = access.key().await?;
        let scope = self.cookie_scope().await;
        let ticket = key.sign(&self.site.object, Audience::Cookie(&scope), &subject.to_string(), expires_at);
        let mut lifetime_seconds = expires_at.as_second() - Timestamp::now().as_second();
        if name == cookies::LINK {
            lifetime_seconds += ENDED_LINK_LIFETIME.as_secs();
        }
        Ok(cookies::set(name, &ticket, lifetime_seconds, access.uses_https()))
    }

    fn deleted_cookie(&self, name: &str) -> String {
        cookies::set(name, "", 0, self.context.access.uses_https())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_return_path_cannot_leave_the_host() {
        assert_eq!(local_path("/a/b?c=//d"), "/a/b?c=//d");
        for path in ["", "//a.test", "/\\a.test", "/\t/a.test", "https://a.test", "a.test", "/a\r\nb: c"] {
            assert_eq!(local_path(path), "/", "{path:?}");
        }
    }
}
