//! Settings that locate an OpenBao server. They name the files with credentials and contain none, so a wrapped key
//! file can record them as JSON.

use crate::Error;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use url::Url;

const MAX_PATH_BYTES: usize = 256;

/// An OpenBao server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// A server that this process runs.
    Server(ServerOptions),
    /// A server that another party runs.
    Remote(RemoteOptions),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(options) => write!(f, "the OpenBao server in {}", options.directory.display()),
            Self::Remote(options) => write!(f, "OpenBao at {}", options.address),
        }
    }
}

/// The settings of a server that this process runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ServerOptions {
    /// The absolute path of the directory for the server's data, certificate, root token and log.
    pub directory: PathBuf,
    /// The `bao` executable. Default: the one in `PATH`.
    pub executable: Option<PathBuf>,
    /// The file for the unseal key. Default: `unseal-key` in the directory.
    pub unseal_key_file: Option<PathBuf>,
    /// The port on 127.0.0.1. Default: the previous port if it is free, otherwise any.
    pub port: Option<u16>,
}

impl ServerOptions {
    /// Returns the default settings.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, executable: None, unseal_key_file: None, port: None }
    }
}

/// The settings of a server that another party runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RemoteOptions {
    /// The server's URL.
    pub address: String,
    /// The credentials.
    pub login: Login,
    /// A PEM file with the only CAs to trust. Default: the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// Whether the URL may use plain HTTP. Default: `false`.
    pub allow_http: bool,
}

impl RemoteOptions {
    /// Returns the default settings.
    pub fn new(address: &str, login: Login) -> Self {
        Self { address: address.trim_end_matches('/').to_owned(), login, ca_file: None, allow_http: false }
    }

    /// Parses the address.
    ///
    /// # Errors
    /// If it is not an allowed origin. The message does not quote it, because it may contain a password.
    pub fn url(&self) -> Result<Url, Error> {
        let is_origin = |url: &Url| url.as_str().trim_end_matches('/') == url.origin().ascii_serialization();
        let problem = match Url::parse(&self.address).ok().filter(is_origin) {
            Some(url) if url.scheme() == "https" || (url.scheme() == "http" && self.allow_http) => return Ok(url),
            Some(url) if url.scheme() == "http" => {
                "uses http, which exposes tokens and secrets; use https, or pass --openbao-allow-http"
            }
            _ => "must have the form https://HOST:PORT, without a user name, path or query",
        };
        Err(Error::Invalid(format!("OpenBao's address {problem}")))
    }
}

/// An authentication method. Its file is read again whenever a new token is needed, so another program may rotate it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Login {
    /// An existing token.
    Token {
        /// The file with the token.
        file: PathBuf,
    },
    /// The AppRole method.
    AppRole {
        /// The path at which the method is enabled.
        mount: String,
        /// The role ID.
        role_id: String,
        /// The file with the secret ID.
        file: PathBuf,
    },
    /// The JWT method.
    Jwt {
        /// The path at which the method is enabled.
        mount: String,
        /// The role's name.
        role: String,
        /// The file with the JWT.
        file: PathBuf,
    },
}

/// A path within a secrets engine, written as `MOUNT/PATH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EnginePath {
    pub(crate) mount: String,
    pub(crate) path: String,
}

impl FromStr for EnginePath {
    type Err = String;

    /// The mount is the first segment, or everything before `//` if it has several segments.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("//").or_else(|| text.split_once('/')) {
            Some((mount, path)) if is_api_path(mount) && is_api_path(path) => {
                Ok(Self { mount: mount.to_owned(), path: path.to_owned() })
            }
            _ => Err("expected MOUNT/PATH, with letters, digits, `-`, `_` and `.` between the slashes".to_owned()),
        }
    }
}

impl fmt::Display for EnginePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.mount.contains('/') { "//" } else { "/" };
        write!(f, "{}{separator}{}", self.mount, self.path)
    }
}

impl TryFrom<String> for EnginePath {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<EnginePath> for String {
    fn from(path: EnginePath) -> Self {
        path.to_string()
    }
}

/// Whether `path` can be inserted into the URL of a request without changing the meaning of its other parts.
pub(crate) fn is_api_path(path: &str) -> bool {
    let is_segment = |segment: &str| {
        !segment.is_empty()
            && !segment.ends_with('.')
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    path.len() <= MAX_PATH_BYTES && path.split('/').all(is_segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_origins_are_accepted_by_default() {
        let url = |address| RemoteOptions::new(address, Login::Token { file: "token".into() }).url();
        assert_eq!(url("https://Bao.example:443/").unwrap().as_str(), "https://bao.example/");
        assert!(url("http://bao.example").unwrap_err().to_string().contains("--openbao-allow-http"));
        for address in ["bao.example:8200", "https://u:hunter2@bao.example", "https://bao.example/v1", "ftp://a", ""] {
            let message = url(address).unwrap_err().to_string();
            assert!(message.contains("https://HOST:PORT") && !message.contains("hunter2"), "{address}");
        }
    }

    #[test]
    fn engine_paths_round_trip() {
        for (text, mount) in [("secret/a/b", "secret"), ("teams/kv//a", "teams/kv")] {
            let path: EnginePath = text.parse().unwrap();
            assert_eq!((path.mount.as_str(), path.to_string().as_str()), (mount, text));
        }
        for text in ["secret", "secret/", "/a", "secret/../sys", "secret/a?b", "a//b//c"] {
            assert!(text.parse::<EnginePath>().is_err(), "{text}");
        }
    }
}
