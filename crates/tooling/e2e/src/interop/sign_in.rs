//! Signs in on the reference PDS without a browser, by sending the requests that its sign-in page sends.
//!
//! The reference PDS is the official AT Protocol account server. It acts as the OAuth authorization server in tests.

use super::{ReferenceAccount, ReferenceNetwork, http_client};
use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::{Request, Response};
use serde_json::{Value, json};
use std::collections::BTreeMap;

impl ReferenceAccount {
    /// Approves an OAuth request as this account. Returns the client's callback URL without requesting it.
    pub async fn approve(&self, authorization_url: &Url) -> Result<Url> {
        let mut page = SignInPage { url: authorization_url.clone(), cookies: BTreeMap::new() };
        page.send(Request::get(authorization_url.clone()), "navigate").await?;
        let password = ReferenceNetwork::PASSWORD;
        page.call_api(
            "sign-in",
            json!({"locale": "en", "identifier": self.handle, "password": password, "remember": true}),
        )
        .await?;
        let consent = page.call_api("consent", json!({"did": self.did})).await?;
        let redirect = page.send(Request::get(serde_json::from_value(consent["url"].clone())?), "navigate").await?;
        Ok(redirect.header("location").context("the PDS did not redirect to the client")?.parse()?)
    }
}

/// The state that a browser would keep for the sign-in page.
struct SignInPage {
    url: Url,
    cookies: BTreeMap<String, String>,
}

impl SignInPage {
    async fn call_api(&mut self, endpoint: &str, input: Value) -> Result<Value> {
        let url = self.url.join(&format!("/@atproto/oauth-provider/~api/{endpoint}"))?;
        let csrf_token = self.cookies.get("csrf-token").context("the page set no CSRF cookie")?;
        let request =
            Request::post(url, "application/json", input.to_string()).header("x-csrf-token".parse()?, csrf_token);
        self.send(request, "same-origin").await?.json().context("the response is not JSON")
    }

    /// Sends a request with the headers and cookies of a browser, and stores the cookies in the response.
    async fn send(&mut self, mut request: Request, fetch_mode: &str) -> Result<Response> {
        let cookies: Vec<_> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        for (name, value) in [
            ("sec-fetch-mode", fetch_mode),
            ("sec-fetch-site", "same-origin"),
            ("sec-fetch-dest", "document"),
            ("referer", self.url.as_str()),
            ("cookie", &cookies.join("; ")),
        ] {
            request = request.header(name.parse()?, value);
        }
        let response = http_client().send(request).await?;
        ensure!(response.status.as_u16() < 400, "{}: {}", response.status, String::from_utf8_lossy(&response.body));
        for cookie in response.headers.get_all("set-cookie") {
            let pair = cookie.to_str()?.split(';').next().and_then(|pair| pair.split_once('='));
            self.cookies.extend(pair.map(|(name, value)| (name.into(), value.into())));
        }
        Ok(response)
    }
}
