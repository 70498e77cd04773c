//! Shows the link at which a user signs in.

use crate::platform;
use atproto::Url;
use qrcodegen::{QrCode, QrCodeEcc};
use std::time::Duration;

/// The time that the user has to sign in.
pub const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(600);
/// The light border that a scanner needs, in modules.
const QUIET_ZONE: i32 = 4;
/// Black on bright white, whatever the terminal's own colours are.
const QR_COLOURS: &str = "\x1b[30;107m";
const RESET_COLOURS: &str = "\x1b[0m";

/// Returns the link on its own line. On a terminal, a link that a phone can open follows as a QR code.
pub fn display(url: &Url) -> String {
    let is_scannable = url.scheme() == "https" && platform::stderr_supports_ansi();
    let rows = if is_scannable { qr_rows(url.as_str()).unwrap_or_default() } else { Vec::new() };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_show_every_module_and_fit_a_terminal() {
        let link = format!("https://did-key-{}.relay.example.com/sign-in?0123456789abcdef", "z".repeat(49));
        let code = QrCode::encode_text(&link, QrCodeEcc::Low).unwrap();
        let rows = qr_rows(&link).unwrap();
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
