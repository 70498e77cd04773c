//! Arguments of the `admin abuse` commands, and the related flags of `serve`.

use api::site::Address;
use atproto::Url;
use clap::{Args, Subcommand};
use socialweb::arguments::access_log::LogFlags;

const MAX_CONTACT_BYTES: usize = 254;

#[derive(Subcommand, Debug)]
pub(crate) enum AbuseCommand {
    /// Show the account and the cluster that serve a URL, a host name or a port
    Find(AddressArgument),
    /// Stop serving a host name, or a whole cluster. No object or volume is deleted
    TakeOffline {
        #[command(flatten)]
        target: AddressArgument,
        /// The reason that the owner sees. Visitors do not see it
        #[arg(long, value_name = "TEXT", value_parser = parse_reason, help_heading = "Takedown")]
        reason: String,
        /// Take the whole cluster offline, and release its nodes
        #[arg(long, help_heading = "Takedown")]
        cluster: bool,
    },
    /// Serve a host name or a cluster again
    BringOnline {
        #[command(flatten)]
        target: AddressArgument,
        /// End the takedown of the whole cluster
        #[arg(long, help_heading = "Takedown")]
        cluster: bool,
    },
    /// List the host names and clusters that are offline
    #[command(visible_alias = "ls")]
    List,
    /// Show the request counts and the access log of the cluster that serves an address
    Requests {
        #[command(flatten)]
        target: AddressArgument,
        #[command(flatten)]
        log: LogFlags,
    },
}

#[derive(Args, Debug)]
pub(crate) struct AddressArgument {
    /// A URL, a host name, a LoadBalancer's port, or the name of a logical cluster
    pub(crate) address: Address,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Abuse")]
pub(crate) struct AbuseFlags {
    /// The operator's email address or contact page, for the sign-in page, offline sites and suspended accounts
    #[arg(long, value_name = "ADDRESS", value_parser = parse_contact)]
    contact: Option<String>,
    /// The terms of service, for the sign-in page and offline sites
    #[arg(long, value_name = "URL", value_parser = parse_page)]
    terms_url: Option<Url>,
    /// The privacy policy, for the sign-in page
    #[arg(long, value_name = "URL", value_parser = parse_page)]
    privacy_url: Option<Url>,
    /// Only count the requests to clusters, and do not log their addresses and paths
    #[arg(long)]
    pub(crate) no_access_log: bool,
}

impl AbuseFlags {
    pub(crate) fn operator_info(&self) -> gateway::OperatorInfo {
        gateway::OperatorInfo {
            contact: self.contact.clone(),
            terms_url: self.terms_url.clone(),
            privacy_url: self.privacy_url.clone(),
        }
    }
}

pub(super) fn parse_reason(text: &str) -> Result<String, String> {
    api::takedown::check_reason(text).map_err(|detail| format!("the reason {detail}"))?;
    Ok(text.trim().to_owned())
}

fn parse_page(text: &str) -> Result<Url, &'static str> {
    match text.parse::<Url>() {
        Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(url),
        _ => Err("expected an HTTP or HTTPS URL, such as https://example.com/terms"),
    }
}

fn parse_contact(text: &str) -> Result<String, &'static str> {
    if let Ok(url) = parse_page(text) {
        return Ok(url.into());
    }
    let address = text.strip_prefix("mailto:").unwrap_or(text);
    let is_word = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-._".contains(&byte))
    };
    match address.split_once('@') {
        Some((user, domain)) if is_word(user) && is_word(domain) && address.len() <= MAX_CONTACT_BYTES => {
            Ok(address.to_owned())
        }
        _ => Err("expected an email address such as abuse@example.com, or an HTTP or HTTPS URL"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contact_is_an_email_address_or_a_web_page() {
        for (text, expected) in [
            ("abuse+k8s@example.com", Some("abuse+k8s@example.com")),
            ("mailto:abuse@example.com", Some("abuse@example.com")),
            ("https://example.com", Some("https://example.com/")),
            ("javascript:alert(1)//@example.com", None),
            ("abuse@example.com\nTerms: none", None),
            ("example.com", None),
        ] {
            assert_eq!(parse_contact(text).ok().as_deref(), expected, "{text}");
        }
    }
}
