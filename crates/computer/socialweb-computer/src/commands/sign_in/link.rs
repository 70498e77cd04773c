//! Guides a user through a sign-in page of this host.

use crate::commands::answers::Answers;
use crate::remote::printable;
use anyhow::{Context, Result};
use atproto::http::Request;
use atproto::{HttpClient, HttpOptions, Url};
use market::SignInPage;
use socialweb::commands::sign_in_link::{SIGN_IN_TIMEOUT, display};

/// Guides the user through a [`SignInPage`] of this host, until `signed_in` completes.
pub(in crate::commands) async fn sign_in(
    page: &Url,
    answers: &mut Answers,
    signed_in: impl Future<Output = Result<()>>,
) -> Result<()> {
    let guide = async {
        if page.scheme() == "https" {
            eprintln!("Open this link on any device, and sign in{}Waiting for the sign-in...", display(page));
        } else {
            forward_pasted_callbacks(page, answers).await?;
        }
        std::future::pending().await
    };
    let result = tokio::time::timeout(SIGN_IN_TIMEOUT, async {
        tokio::select! {
            result = signed_in => result,
            result = guide => result,
        }
    });
    result.await.ok().context("the sign-in was not completed in time; run the command again")?
}

/// Lets a browser on another device sign in to a page on loopback. That browser cannot load the callback, so the user
/// pastes its address. The code in it is useless without the keys of this host.
async fn forward_pasted_callbacks(page: &Url, answers: &mut Answers) -> Result<()> {
    let http = HttpClient::new(HttpOptions::loopback());
    let response = http.send(Request::get(page.clone())).await.with_context(|| format!("cannot open {page}"))?;
    let authorization_url: Option<Url> = response.header("location").and_then(|location| location.parse().ok());
    let authorization_url = authorization_url.with_context(|| printable(&String::from_utf8_lossy(&response.body)))?;
    eprintln!(
        "On this host, open {page}\nOn another device, open this link, and sign in\n\n    {authorization_url}\n\n\
         That browser then fails to load a page on 127.0.0.1. Paste the address of that page here.\n\
         Waiting for the sign-in..."
    );
    while let Some(line) = answers.next().await {
        let Some((_, query)) = line.split_once(&format!("{}?", SignInPage::CALLBACK_PATH)) else {
            eprintln!("Paste the whole address, which contains {}?", SignInPage::CALLBACK_PATH);
            continue;
        };
        let mut callback = page.join(SignInPage::CALLBACK_PATH)?;
        callback.set_query(Some(query));
        let response = http.send(Request::get(callback)).await.with_context(|| format!("cannot reach {page}"))?;
        if response.status.is_success() {
            break;
        }
        eprintln!("{}", printable(String::from_utf8_lossy(&response.body).trim()));
    }
    Ok(())
}
