//! The token with which a bidder joins a gateway's relays.

use atproto::{SigningKey, Url};
use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

const PREFIX: &str = "bidder1.";

/// The relays of a gateway, and a key to which its ingress relay gives a public URL.
///
/// The key admits the bidder before it has signed in, and therefore before it can prove its account.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AdmissionToken {
    /// The key that determines the public URL.
    pub key: SigningKey,
    /// The ingress relay.
    pub ingress_relay: ingress_relay::RelayUrl,
    /// The link relays.
    pub link_relays: Vec<Url>,
    /// The AT Protocol relays on which the gateway looks for bidders.
    pub market_relays: Vec<Url>,
}

impl AdmissionToken {
    /// Creates a token with a new key.
    pub fn generate(ingress_relay: ingress_relay::RelayUrl, link_relays: Vec<Url>, market_relays: Vec<Url>) -> Self {
        Self { key: SigningKey::generate(atproto::Curve::K256), ingress_relay, link_relays, market_relays }
    }

    /// Returns the text for `--join`, which is secret.
    pub fn encode(&self) -> String {
        format!("{PREFIX}{}", BASE64URL_NOPAD.encode(serde_json::json!(self).to_string().as_bytes()))
    }
}

impl FromStr for AdmissionToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A terminal or an email may have wrapped the line.
        let text: String = text.split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).ok_or("expected the token that `admin bidder admit` prints")?;
        let json = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok();
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or("the token is damaged; copy all of it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_token_is_read_and_a_truncated_one_is_refused() {
        let token = AdmissionToken::generate("https://vms.test".parse().unwrap(), Vec::new(), Vec::new());
        let text = token.encode();
        let (start, end) = text.split_at(80);
        assert_eq!(format!(" {start}\r\n{end}\n").parse::<AdmissionToken>().unwrap().encode(), text);
        assert!(start.parse::<AdmissionToken>().unwrap_err().contains("copy all"));
        assert!("k8s.test".parse::<AdmissionToken>().unwrap_err().contains("admin bidder admit"));
    }
}
