//! GitHub's OAuth flow, which has no ID token. Its REST API describes the user and their memberships.

use super::failure::{Failure, Problem};
use super::{Evidence, Issuer, IssuerSettings, Profile, RESERVED, bearer};
use atproto::Url;
use atproto::http::{Request, Response, append_path};
use http::{StatusCode, header};
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct User {
    /// Unlike the login, it never passes to another user.
    id: u64,
    login: String,
}

/// GitHub's own hosts serve the API at another name, and GitHub Enterprise Server below a path.
fn api_url(site: &Url, path: &str) -> Url {
    let host = site.host_str().unwrap_or_default();
    let mut url = site.clone();
    if (host == "github.com" || host.ends_with(".ghe.com")) && url.set_host(Some(&format!("api.{host}"))).is_ok() {
        return append_path(&url, path);
    }
    append_path(site, &format!("/api/v3{path}"))
}

pub(super) fn authorization_url(settings: &IssuerSettings) -> Url {
    let mut url = append_path(&settings.url, "/login/oauth/authorize");
    if !settings.allow_groups.is_empty() {
        url.query_pairs_mut().append_pair("scope", "read:org");
    }
    url
}

/// Exchanges a code. `fields` are the parameters that OAuth has for it.
pub(super) async fn identify<'a>(issuer: &'a Issuer, mut fields: Vec<(&'a str, &'a str)>) -> Result<Profile, Failure> {
    let settings = &issuer.settings;
    fields.extend([("client_id", settings.client_id.as_str()), ("client_secret", settings.client_secret.expose())]);
    let endpoint = append_path(&settings.url, "/login/oauth/access_token");
    let tokens = issuer.request_tokens(Request::form(endpoint, &fields)).await?;
    let response = get(issuer, &tokens, "/user").await?;
    let user: User = response.json().ok_or_else(|| unavailable("/user", &response))?;
    let mut groups = Vec::new();
    for group in &settings.allow_groups {
        let path = membership_path(group, &user.login);
        let response = get(issuer, &tokens, &path).await?;
        if is_member(&response).ok_or_else(|| unavailable(&path, &response))? {
            groups.push(group.clone());
        }
    }
    let refusal = if settings.allow_groups.is_empty() { Problem::NotAdmitted } else { Problem::MembershipNotFound };
    Ok(Profile { name: user.login, evidence: Evidence { subject: user.id.to_string(), groups, domain: None }, refusal })
}

/// A request for one membership needs no pages, and also finds the members of child teams.
fn membership_path(group: &str, login: &str) -> String {
    match group.split_once('/') {
        Some((organization, team)) => {
            format!("/orgs/{organization}/teams/{team}/memberships/{}", utf8_percent_encode(login, RESERVED))
        }
        None => format!("/user/memberships/orgs/{group}"),
    }
}

/// Returns `None` if the response says nothing about the membership.
fn is_member(response: &Response) -> Option<bool> {
    let is_rate_limited =
        response.header("x-ratelimit-remaining") == Some("0") || response.header("retry-after").is_some();
    match response.status {
        StatusCode::OK => {
            let membership: Value = response.json()?;
            // An invited user's membership is pending, and a billing manager is not a member.
            Some(membership["state"] == "active" && membership["role"] != "billing_manager")
        }
        StatusCode::FORBIDDEN if is_rate_limited => None,
        // An organization that has not approved the app hides its members in any of these ways.
        StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => Some(false),
        status if status.is_redirection() => Some(false),
        _ => None,
    }
}

async fn get(issuer: &Issuer, tokens: &Value, path: &str) -> Result<Response, Failure> {
    issuer.send(Request::get(api_url(&issuer.settings.url, path)).header(header::AUTHORIZATION, bearer(tokens))).await
}

fn unavailable(path: &str, response: &Response) -> Failure {
    Problem::IssuerUnavailable.with(format!("the API's {path} responds with {} and no result", response.status))
}

/// Checks the API without a sign-in, and describes the result. Without a token, the API refuses `/user`.
pub(super) async fn check(issuer: &Issuer) -> Result<String, Failure> {
    let url = api_url(&issuer.settings.url, "/user");
    let response = issuer.send(Request::get(url.clone())).await?;
    if !matches!(response.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return Err(unavailable("/user", &response));
    }
    Ok(format!("the API at {} responds", atproto::http::origin(&url)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderMap, HeaderValue};

    #[test]
    fn the_api_is_at_another_host_or_below_a_path() {
        for (site, expected) in [
            ("https://github.com", "https://api.github.com/user"),
            ("https://corp.ghe.com", "https://api.corp.ghe.com/user"),
            ("https://git.corp.test", "https://git.corp.test/api/v3/user"),
        ] {
            assert_eq!(api_url(&site.parse().unwrap(), "/user").as_str(), expected);
        }
    }

    #[test]
    fn only_an_active_membership_admits_and_an_outage_is_no_refusal() {
        for (status, remaining, body, expected) in [
            (200, "9", r#"{"state": "active", "role": "member"}"#, Some(true)),
            (200, "9", r#"{"state": "pending", "role": "member"}"#, Some(false)),
            (200, "9", r#"{"state": "active", "role": "billing_manager"}"#, Some(false)),
            (302, "9", "", Some(false)),
            (403, "9", "", Some(false)),
            (404, "9", "", Some(false)),
            (403, "0", "", None),
            (502, "9", "", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-ratelimit-remaining", HeaderValue::from_static(remaining));
            let response = Response { status: StatusCode::from_u16(status).unwrap(), headers, body: body.into() };
            assert_eq!(is_member(&response), expected, "{status} {body}");
        }
    }
}
