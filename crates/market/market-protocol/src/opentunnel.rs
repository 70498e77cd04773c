//! The conventions with which a requester's user data publishes a port through an opentunnel server.

use crate::Result;
use crate::error::invalid;
use atproto::Url;

/// The server of a tunnel that names none.
pub const DEFAULT_SERVER: &str = "https://opentunnel.xyz";
/// A systemd unit whose name starts with this asks the bidder for `/usr/local/bin/opentunnel`.
pub const UNIT_PREFIX: &str = "guest-tunnel-";
/// The bidder's script that reports a URL. Its arguments are the tag and the URL.
pub const REPORT_SCRIPT_PATH: &str = "/usr/local/bin/send-onnetwork.sh";

const MAX_HOST_BYTES: usize = 253;

/// Returns the origin of a server. It has no character that a shell or a systemd unit would interpret.
pub fn parse_server(text: &str) -> Result<String> {
    let error = || invalid(format!("the opentunnel server must be a URL without a path, such as {DEFAULT_SERVER}"));
    let url = Url::parse(text).map_err(|_| error())?;
    let origin = url.origin().ascii_serialization();
    let host = url.host_str().unwrap_or_default();
    let is_valid = matches!(url.scheme(), "http" | "https")
        && url.as_str() == format!("{origin}/")
        && host.len() <= MAX_HOST_BYTES
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    if is_valid { Ok(origin) } else { Err(error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_plain_origin() {
        assert_eq!(parse_server(" HTTPS://Tunnel.test:443/\n").unwrap(), "https://tunnel.test");
        assert_eq!(parse_server("http://127.0.0.1:8080").unwrap(), "http://127.0.0.1:8080");
        for text in ["", "a.test", "ftp://a.test", "https://a.test/api", "https://me@a.test", "https://a;$b.test"] {
            assert!(parse_server(text).unwrap_err().message.contains("without a path"), "{text}");
        }
    }
}
