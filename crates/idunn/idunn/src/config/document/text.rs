//! Validated string types for the fields of Idunn's TOML configuration files.
//!
//! Each type allows only characters that are safe in the commands and configuration files where it is used.

use crate::config::schedule::Schedule;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de};
use std::borrow::Cow;
use std::fmt;
use std::net::SocketAddrV4;
use std::path::Path;
use std::str::FromStr;

/// A string has the wrong format. The message omits the string, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}")]
pub struct TextError(&'static str);

/// Defines string newtypes that are validated when parsed. Each entry gives the type's name, its JSON Schema `format`,
/// a predicate, and the description of valid values for error messages.
macro_rules! validated_strings {
    ($($(#[$doc:meta])* $name:ident $format:literal, $is_valid:expr, $expected:literal;)*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
            #[serde(transparent)]
            pub struct $name(String);

            impl $name {
                /// The text.
                pub fn as_str(&self) -> &str {
                    &self.0
                }
            }

            impl AsRef<str> for $name {
                fn as_ref(&self) -> &str {
                    &self.0
                }
            }

            impl fmt::Display for $name {
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    f.write_str(&self.0)
                }
            }

            impl FromStr for $name {
                type Err = TextError;

                fn from_str(text: &str) -> Result<Self, TextError> {
                    let is_valid: fn(&str) -> bool = $is_valid;
                    if is_valid(text) { Ok(Self(text.to_owned())) } else { Err(TextError($expected)) }
                }
            }

            impl<'de> Deserialize<'de> for $name {
                fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
                }
            }

            impl JsonSchema for $name {
                fn schema_name() -> Cow<'static, str> {
                    stringify!($name).into()
                }

                fn json_schema(_: &mut SchemaGenerator) -> Schema {
                    json_schema!({ "type": "string", "format": $format })
                }
            }
        )*

        /// If `text` does not match `format`, returns a description of the expected format.
        pub(super) fn format_error(format: &str, text: &str) -> Option<&'static str> {
            match format {
                $($format => text.parse::<$name>().err().map(|error| error.0),)*
                _ => None,
            }
        }
    };
}

validated_strings! {
    /// Stands for [`idunn_runtime::Name`] in schemas.
    NameText "name", |text| text.parse::<idunn_runtime::Name>().is_ok(),
        "1 to 96 characters of a-z, 0-9, `-`, `_`, `.` and `:`, beginning with a letter or a digit";
    /// The name of an environment variable.
    EnvironmentName "environment-name", is_environment_name, "the name of an environment variable, as in `CARGO_HOME`";
    /// A command-line argument or the value of a variable.
    Word "word", |text| text.len() <= 4096 && !text.split(['\n', '\r', '\t']).any(has_control),
        "at most 4096 bytes, with no control characters except line breaks and tabs";
    /// The name of a program, which the runner looks up.
    Program "program", |text| is_leaf(text) && !text.starts_with('-'), "the bare name of a program, without a path";
    /// A path below some directory, or `.` for the directory itself.
    RelativePath "relative-path", |text| text == "." || is_relative(text), "a relative path without `.` or `..` in it";
    /// The name of a file in a directory.
    LeafName "leaf-name", is_leaf, "the name of one file, without a path";
    /// An absolute path, without characters that are special in configuration files.
    AbsolutePath "absolute-path", is_absolute, "an absolute path of letters, digits and `-_.+@=/`, without `..`";
    /// A full Git object ID.
    Revision "revision", |text| [40, 64].contains(&text.len()) && is_hex(text), "the 40 or 64 lower-case hexadecimal digits of a commit";
    /// A full branch ref.
    Branch "branch", |text| text.strip_prefix("refs/heads/").is_some_and(is_ref_part), "a branch, as in `refs/heads/main`";
    /// A pattern of tag names.
    TagPattern "tag-pattern", |text| text.matches('*').count() <= 1 && is_ref_part(&text.replace('*', "x")),
        "a tag name with at most one `*`, as in `v*`";
    /// A repository location: an HTTPS URL without credentials, an SSH address, or a local directory.
    Origin "origin", |text| is_https(text) || is_ssh(text) || is_absolute(text), "an `https://` address without credentials, `user@host:path`, `ssh://user@host/path`, or the absolute path of a local repository";
    /// An HTTPS URL without credentials.
    HttpsUrl "https-url", is_download_url, "an `https://` address without credentials";
    /// A SHA-256 in hexadecimal digits.
    Sha256 "sha256", |text| text.len() == 64 && is_hex(text), "the 64 lower-case hexadecimal digits of a SHA-256";
    /// A container image reference, pinned by digest.
    ImageReference "image", is_image, "an image with its digest, as in `docker.io/library/rust@sha256:...`";
    /// A numeric user and group, neither of them root.
    UserAndGroup "user-and-group", |text| parse_user_and_group(text).is_some(), "`uid:gid` in numbers, neither of them 0";
    /// A user's login name, not root's.
    Login "login", |text| is_login(text) && text != "root", "a login name other than root";
    /// The name of a group, not root's.
    GroupName "group", |text| is_login(text) && text != "root", "the name of a group other than root";
    /// An nftables set: its family, table and name.
    FirewallSet "firewall-set", is_firewall_set, "a set of nftables, as in `inet filter idunn`";
    /// The path and query of an HTTP request.
    UrlPath "url-path", |text| text.len() <= 1024 && text.starts_with('/') && is_alphanumeric_or(text, "-_.~%/=&?,"),
        "a path that begins with `/`, as in `/healthz`";
    /// The beginning of URL paths.
    UrlPrefix "url-prefix", |text| text.strip_prefix('/').is_some_and(|rest| is_served_path(rest.strip_suffix('/').unwrap_or(rest))),
        "a path of letters, digits and `-_./` below `/`, as in `/static`";
    /// A directory whose files a web server serves.
    ServedDirectory "served-directory", is_served_path, "a relative path of letters, digits and `-_./`, without `.` or `..` in it";
    /// A scheme, an IPv4 address and a port.
    Endpoint "endpoint", |text| parse_endpoint(text).is_some(), "`http://`, `tcp://`, `udp://` or `rudp://`, an IPv4 address and a port (for a host name or TLS, add `route.public_url`)";
    /// The scheme, host name and optional port of a virtual host.
    PublicUrl "public-url", |text| parse_public_url(text).is_some(), "`http://` or `https://`, a host name and optionally a port, as in `https://notes.example.org`";
    /// A further name of a virtual host.
    HostName "host-name", is_host, "a host name without a scheme or port, as in `www.example.org`";
    /// An IPv4 or IPv6 address.
    IpAddress "ip-address", |text| text.parse::<std::net::IpAddr>().is_ok(), "an IPv4 or IPv6 address without a port";
    /// The value of a `Host` header.
    HostHeader "host-header", |text| (1..=255).contains(&text.len()) && is_alphanumeric_or(text, "-_.:[]"),
        "a host name and optionally a port, as in `notes.example.org`";
    /// The times at which a job or a backup runs.
    ScheduleText "schedule", |text| text.len() <= 256 && Schedule::parse(text).is_some(),
        "five cron fields that match some time in UTC, as in `30 3 * * mon-fri`, or `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly`, or an interval in `s`, `m`, `h` or `d`, as in `@every 10m`";
}

impl ScheduleText {
    /// Returns the first run after a time. Both are Unix times in seconds.
    pub(crate) fn next_after(&self, time: u64) -> u64 {
        Schedule::parse(&self.0).and_then(|schedule| schedule.next_after(time)).unwrap_or(u64::MAX)
    }
}

impl UserAndGroup {
    /// User id and group id.
    pub fn ids(&self) -> (u32, u32) {
        parse_user_and_group(&self.0).expect("validated on construction")
    }
}

impl Endpoint {
    /// Returns whether the scheme is `http`, and the socket address.
    pub(crate) fn parts(&self) -> (bool, SocketAddrV4) {
        parse_endpoint(&self.0).expect("validated on construction")
    }

    /// Returns the socket address.
    pub(crate) fn address(&self) -> SocketAddrV4 {
        let (_, address) = self.parts();
        address
    }

    /// Whether the scheme is `http`.
    pub(crate) fn is_http(&self) -> bool {
        self.0.starts_with("http://")
    }

    /// Whether the scheme is `udp` or `rudp`.
    pub(crate) fn is_udp(&self) -> bool {
        self.0.starts_with("udp://") || self.is_rudp()
    }

    /// Whether the scheme is `rudp`, the reliable UDP protocol of CultMesh.
    pub(crate) fn is_rudp(&self) -> bool {
        self.0.starts_with("rudp://")
    }
}

impl Sha256 {
    /// Converts to a digest.
    pub fn digest(&self) -> idunn_runtime::Digest {
        format!("sha256-{}", self.0).parse().expect("validated on construction")
    }
}

impl PublicUrl {
    /// Whether it uses TLS, its host name, and its port.
    pub(crate) fn parts(&self) -> (bool, &str, u16) {
        parse_public_url(&self.0).expect("it was validated")
    }
}

impl Origin {
    /// Whether Git reaches it over SSH.
    pub(crate) fn is_ssh(&self) -> bool {
        is_ssh(&self.0)
    }

    /// Whether it is a local directory.
    pub fn is_local(&self) -> bool {
        self.0.starts_with('/')
    }
}

impl AbsolutePath {
    /// Borrows the value as a [`Path`].
    pub fn as_path(&self) -> &Path {
        Path::new(&self.0)
    }

    /// Appends a relative path.
    pub fn below(&self, relative: &str) -> Self {
        Self(format!("{}/{relative}", self.0))
    }
}

fn has_control(text: &str) -> bool {
    text.chars().any(char::is_control)
}

fn is_alphanumeric_or(text: &str, extra_chars: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|character| character.is_ascii_alphanumeric() || extra_chars.contains(character))
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_environment_name(text: &str) -> bool {
    text.len() <= 96 && is_alphanumeric_or(text, "_") && !text.starts_with(|first: char| first.is_ascii_digit())
}

fn is_component(part: &str) -> bool {
    !matches!(part, "" | "." | "..")
}

fn is_relative(text: &str) -> bool {
    text.len() <= 1024 && !has_control(text) && text.split('/').all(is_component)
}

fn is_served_path(text: &str) -> bool {
    is_relative(text) && is_alphanumeric_or(text, "-_./")
}

fn is_leaf(text: &str) -> bool {
    text.len() <= 255 && is_alphanumeric_or(text, "-_.+@") && is_component(text)
}

fn is_absolute(text: &str) -> bool {
    text.len() <= 1024
        && is_alphanumeric_or(text, "-_.+@=/")
        && text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_component))
}

/// Stricter than `git check-ref-format`.
fn is_ref_part(text: &str) -> bool {
    text.len() <= 200
        && is_alphanumeric_or(text, "-_./+")
        && text.split('/').all(|part| is_component(part) && !part.starts_with(['.', '-']) && !part.ends_with(".lock"))
        && !text.contains("..")
        && !text.ends_with('.')
}

fn is_https(text: &str) -> bool {
    let Some((host, path)) = text.strip_prefix("https://").and_then(|rest| rest.split_once('/')) else { return false };
    let (host, port) = host.split_once(':').unwrap_or((host, "443"));
    text.len() <= 2048
        && is_alphanumeric_or(host, "-.")
        && host.starts_with(|first: char| first.is_ascii_alphanumeric())
        && port.parse::<u16>().is_ok_and(|port| port != 0)
        && is_alphanumeric_or(path, "-_.+~%/=,@")
        && path.split('/').all(|part| part != "..")
}

fn is_download_url(text: &str) -> bool {
    match text.split_once('?') {
        Some((url, query)) => is_https(url) && query.len() <= 2048 && is_alphanumeric_or(query, "-_.+~%/=,@&:"),
        None => is_https(text),
    }
}

/// A host or user name that no program can mistake for an option.
fn is_host(text: &str) -> bool {
    text.len() <= 253
        && is_alphanumeric_or(text, "-_.")
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
}

fn parse_host_and_port(text: &str, default_port: u16) -> Option<(&str, u16)> {
    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, default_port),
    };
    (is_host(host) && port != 0).then_some((host, port))
}

fn is_ssh(text: &str) -> bool {
    let parts = text.strip_prefix("ssh://").map_or(text.split_once(':'), |rest| rest.split_once('/'));
    let Some((authority, path)) = parts else { return false };
    authority.split_once('@').is_some_and(|(user, host)| is_host(user) && parse_host_and_port(host, 22).is_some())
        && path.len() <= 1024
        && is_alphanumeric_or(path, "-_.+~/")
        && !path.starts_with('-')
}

fn parse_public_url(text: &str) -> Option<(bool, &str, u16)> {
    let (tls, rest) = match text.split_once("://")? {
        ("https", rest) => (true, rest),
        ("http", rest) => (false, rest),
        _ => return None,
    };
    let (host, port) = parse_host_and_port(rest.strip_suffix('/').unwrap_or(rest), if tls { 443 } else { 80 })?;
    Some((tls, host, port))
}

fn is_image(text: &str) -> bool {
    text.split_once("@sha256:").is_some_and(|(name, digest)| {
        is_alphanumeric_or(name, "-_./:")
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && digest.len() == 64
            && is_hex(digest)
    })
}

fn parse_user_and_group(text: &str) -> Option<(u32, u32)> {
    let parse_id = |text: &str| text.parse::<u32>().ok().filter(|id| (1..u32::MAX).contains(id));
    let (user, group) = text.split_once(':')?;
    Some((parse_id(user)?, parse_id(group)?))
}

fn is_login(text: &str) -> bool {
    text.len() <= 32
        && is_alphanumeric_or(text, "-_")
        && text.starts_with(|first: char| first.is_ascii_lowercase() || first == '_')
}

fn is_firewall_set(text: &str) -> bool {
    let parts: Vec<&str> = text.split(' ').collect();
    matches!(parts[..], ["inet" | "ip", table, name] if is_alphanumeric_or(table, "-_") && is_alphanumeric_or(name, "-_"))
}

fn parse_endpoint(text: &str) -> Option<(bool, SocketAddrV4)> {
    let (scheme, address) = text.split_once("://")?;
    let address: SocketAddrV4 = address.parse().ok().filter(|address: &SocketAddrV4| address.port() != 0)?;
    match scheme {
        "http" => Some((true, address)),
        "tcp" | "udp" | "rudp" => Some((false, address)),
        _ => None,
    }
}
