//! Shows the link at which a user signs in, and waits for the result.

use crate::commands::answers::Answers;
use crate::remote::printable;
use anyhow::{Context, Result};
use atproto::http::Request;
use atproto::{HttpClient, HttpOptions, Url};
use market::SignInPage;
use qrcodegen::{QrCode, QrCodeEcc};
use std::io::IsTerminal;
use std::time::Duration;

/// The time that the user has to sign in.
pub(in crate::commands) const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(600);
/// The light border that a scanner needs, in modules.
const QUIET_ZONE: i32 = 4;
/// Black on bright white, whatever the terminal's own colours are.
const QR_COLOURS: &str = "\x1b[30;107m";
const RESET_COLOURS: &str = "\x1b[0m";

/// Returns the link on its own line. On a terminal, a link that a phone can open follows as a QR code.
pub(in crate::commands) fn display(url: &Url) -> String {
    let is_scannable = url.scheme() == "https" && std::io::stderr().is_terminal();
    let rows = is_scannable.then(|| qr_rows(url.as_str())).flatten().unwrap_or_default();
    let code: String = rows.iter().map(|row| format!("\n    {QR_COLOURS}{row}{RESET_COLOURS}")).collect();
    format!("\n\n    {url}\n{code}{}\n", if code.is_empty() { "" } else { "\n" })
}

/// Draws two rows of modules per line, which makes them square. Returns `None` if the text is too long.
fn qr_rows(text: &str) -> Option<Vec<String>> {
    let code = QrCode::encode_text(text, QrCodeEcc::Low).ok()?;
    let range = -QUIET_ZONE..code.size() + QUIET_ZONE;
    let cell = |x, y| match (code.get_module(x, y), code.get_module(x, y + 1)) {
        (true, true) => '█',
        (true, false) => '▀',
        (false, true) => '▄',
        (false, false) => ' ',
    };
    Some(range.clone().step_by(2).map(|y| range.clone().map(|x| cell(x, y)).collect()).collect())
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_show_every_module_and_fit_a_terminal() {
        let link = format!("https://did-key-{}.relay.example.com/sign-in?0123456789abcdef", "z".repeat(49));
        let (code, rows) = (QrCode::encode_text(&link, QrCodeEcc::Low).unwrap(), qr_rows(&link).unwrap());
        for (row, y) in rows.iter().zip((-QUIET_ZONE..).step_by(2)) {
            assert!(row.chars().count() <= 76);
            for (cell, x) in row.chars().zip(-QUIET_ZONE..) {
                assert_eq!(["█▀", "█▄"].map(|dark| dark.contains(cell)), [y, y + 1].map(|y| code.get_module(x, y)));
            }
        }
        assert!(2 * rows.len() >= usize::try_from(code.size() + 2 * QUIET_ZONE).unwrap());
        assert_eq!(qr_rows(&"x".repeat(3000)), None);
    }
}
