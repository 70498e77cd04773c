//! Decides from one request whether an app answers at its URL. The caller chooses the address and the trusted CAs.

use reqwest::RequestBuilder;
use url::Url;

const MAX_ERROR_CHARS: usize = 200;

/// Returns the URL to request: the app's health path, or else `/`.
pub fn probe_url(app_url: &str, health_path: Option<&str>) -> Result<Url, url::ParseError> {
    let path = health_path.unwrap_or_default().trim_start_matches('/');
    format!("{app_url}/{path}").parse()
}

/// Sends `request` for `url`. Succeeds if the app itself responds, with any status below 500.
pub async fn probe(url: &Url, request: RequestBuilder) -> Result<(), String> {
    let describe = |error: reqwest::Error| format!("cannot open {url}: {}", runtime::error_chain(&error.without_url()));
    let mut response = request.send().await.map_err(describe)?;
    let status = response.status();
    if response.headers().get("proxy-status").is_some_and(|value| value == api::ingress::PROXY_STATUS) {
        let body = response.chunk().await.map_err(describe)?.unwrap_or_default();
        // The lines before the cause are for visitors.
        let text = String::from_utf8_lossy(&body);
        let cause: String = text.lines().last().unwrap_or_default().chars().take(MAX_ERROR_CHARS).collect();
        return Err(format!("{url} responds with {status}: {cause}"));
    }
    if status.is_server_error() {
        return Err(format!("{url} responds with {status}"));
    }
    Ok(())
}
