//! Parses store URLs: `SCHEME://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]...][/PATH][?NAME=VALUE&...]`.
//!
//! General URL parsers reject a list of hosts. Errors never quote the URL, because any part of a malformed one may be a
//! password.

use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use store::Error;
use tokio_postgres::config::ChannelBinding;

/// The default etcd key prefix and PostgreSQL schema.
const DEFAULT_NAMESPACE: &str = "socialweb";
/// PostgreSQL truncates longer identifiers.
const MAX_SCHEMA_BYTES: usize = 63;
const MAX_POOL_SIZE: usize = 100;
/// The parameters of libpq that have no effect, because the driver has its own timeouts, encoding and choice of server.
const IGNORED_POSTGRES_PARAMETERS: [&str; 11] = [
    "client_encoding",
    "connect_timeout",
    "fallback_application_name",
    "keepalives",
    "keepalives_count",
    "keepalives_idle",
    "keepalives_interval",
    "sslcompression",
    "sslsni",
    "target_session_attrs",
    "tcp_user_timeout",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Driver {
    Etcd,
    Postgres,
}

/// A server's address. For PostgreSQL, `host` may be the directory of a Unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Endpoint {
    fn is_local(&self) -> bool {
        self.host == "localhost"
            || self.host.starts_with('/')
            || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The PEM files of a TLS connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The trusted CAs. The default is the system's.
    pub(crate) ca: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

enum Password {
    Literal(String),
    File(PathBuf),
    Variable(String),
}

/// A parsed URL. It does not implement `Debug`, because it may hold a password.
pub(crate) struct StoreUrl {
    pub(crate) driver: Driver,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) user: Option<String>,
    password: Option<Password>,
    /// The PostgreSQL database.
    pub(crate) database: String,
    /// The etcd key prefix or the PostgreSQL schema.
    pub(crate) namespace: String,
    pub(crate) tls: Option<TlsFiles>,
    /// The client's name in PostgreSQL's statistics and log.
    pub(crate) application_name: Option<String>,
    /// Whether PostgreSQL's authentication must be bound to the TLS connection.
    pub(crate) channel_binding: ChannelBinding,
    /// Whether `sslmode` is `verify-ca`, with which a certificate of a named CA may have any name.
    pub(crate) verifies_only_ca: bool,
    /// The size of the PostgreSQL connection pool, in place of that in the options.
    pub(crate) pool_size: Option<usize>,
    /// Whether the client has a change feed, and therefore needs PostgreSQL's notifications. No parameter sets it.
    pub(crate) has_feed: bool,
}

/// Describes the store at `url` without its credentials, for logs and messages.
pub fn redact(url: &str) -> String {
    let Ok(url) = StoreUrl::parse(url) else { return "the given URL".to_owned() };
    let endpoints = url.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",");
    match url.driver {
        Driver::Etcd => format!("etcd{}://{endpoints}/{}", if url.tls.is_some() { "s" } else { "" }, url.namespace),
        Driver::Postgres => format!("postgres://{endpoints}/{}?schema={}", url.database, url.namespace),
    }
}

impl StoreUrl {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (driver, default_port, rest) = match text.split_once("://") {
            Some(("etcd" | "etcds", rest)) => (Driver::Etcd, 2379, rest),
            Some(("postgres" | "postgresql", rest)) => (Driver::Postgres, 5432, rest),
            _ => return Err("it must start with etcd://, etcds:// or postgres://"),
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if credentials.contains(['/', '?']) {
            return Err("percent-encode `/` and `?` in the password, and `@` in parameters");
        }
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let mut url = Self {
            driver,
            endpoints: hosts.split(',').map(|host| parse_endpoint(host, default_port)).collect::<Result<_, _>>()?,
            user: Some(decode(user)?).filter(|user| !user.is_empty()),
            password: Some(decode(password)?).filter(|password| !password.is_empty()).map(Password::Literal),
            database: String::new(),
            namespace: DEFAULT_NAMESPACE.to_owned(),
            tls: None,
            application_name: None,
            channel_binding: ChannelBinding::Prefer,
            verifies_only_ca: false,
            pool_size: None,
            has_feed: true,
        };
        let (files, ssl_mode) = url.apply_parameters(query)?;
        let path = decode(path.trim_matches('/'))?;
        let has_files = files != TlsFiles::default();
        let uses_tls = match driver {
            Driver::Etcd => {
                if !path.is_empty() {
                    url.namespace = path;
                }
                text.starts_with("etcds:")
            }
            Driver::Postgres => {
                url.database = path;
                ssl_mode.unwrap_or(has_files || !url.endpoints.iter().all(Endpoint::is_local))
            }
        };
        if has_files && !uses_tls {
            return Err("it names certificate files but disables TLS; use etcds:// or sslmode=verify-full");
        }
        if files.certificate.is_some() != files.key.is_some() {
            return Err("a client certificate and its key must be given together");
        }
        url.tls = uses_tls.then_some(files);
        url.check()?;
        Ok(url)
    }

    /// Applies the query. Returns the TLS files, and whether `sslmode` enables TLS.
    fn apply_parameters(&mut self, query: &str) -> Result<(TlsFiles, Option<bool>), &'static str> {
        use Driver::{Etcd, Postgres};
        let (mut files, mut ssl_mode) = (TlsFiles::default(), None);
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').ok_or("a parameter has no value")?;
            let value = decode(value)?;
            match (self.driver, name) {
                (_, "password-file" | "password-env") | (Postgres, "password") if self.password.is_some() => {
                    return Err("it has more than one password");
                }
                (_, "password-file") => self.password = Some(Password::File(value.into())),
                (_, "password-env") => self.password = Some(Password::Variable(value)),
                (Postgres, "password") => self.password = Some(Password::Literal(value)),
                (Postgres, "user") => self.user = Some(value),
                (Postgres, "sslrootcert") if value == "system" => ssl_mode = ssl_mode.or(Some(true)),
                (Etcd, "ca-file") | (Postgres, "sslrootcert") => files.ca = Some(value.into()),
                (Etcd, "cert-file") | (Postgres, "sslcert") => files.certificate = Some(value.into()),
                (Etcd, "key-file") | (Postgres, "sslkey") => files.key = Some(value.into()),
                (Postgres, "schema") => self.namespace = value,
                (Postgres, "pool-size") => {
                    let size = value.parse().ok().filter(|size| (1..=MAX_POOL_SIZE).contains(size));
                    self.pool_size = Some(size.ok_or("pool-size must be a number from 1 to 100")?);
                }
                (Postgres, "sslmode") => {
                    self.verifies_only_ca = value == "verify-ca";
                    ssl_mode = match value.as_str() {
                        "disable" => Some(false),
                        // These select the default. A fallback to plain text would let the network read the password.
                        "allow" | "prefer" => ssl_mode,
                        // The server's certificate is always verified.
                        "require" | "verify-ca" | "verify-full" => Some(true),
                        _ => return Err("sslmode must be disable, allow, prefer, require, verify-ca or verify-full"),
                    };
                }
                (Postgres, "channel_binding") => {
                    self.channel_binding = match value.as_str() {
                        "disable" => ChannelBinding::Disable,
                        "prefer" => ChannelBinding::Prefer,
                        "require" => ChannelBinding::Require,
                        _ => return Err("channel_binding must be disable, prefer or require"),
                    };
                }
                (Postgres, "application_name") => self.application_name = Some(value),
                (Postgres, name) if IGNORED_POSTGRES_PARAMETERS.contains(&name) => {}
                (Etcd, _) => {
                    return Err("etcd's parameters are ca-file, cert-file, key-file, password-file and password-env");
                }
                (Postgres, _) => {
                    return Err("PostgreSQL's parameters are schema, sslmode, sslrootcert, sslcert, sslkey, \
                                channel_binding, application_name, user, password, password-file, password-env, \
                                pool-size, and libpq's timeouts and keepalives");
                }
            }
        }
        Ok((files, ssl_mode))
    }

    fn check(&self) -> Result<(), &'static str> {
        // The schema is interpolated into SQL.
        let is_identifier = |name: &str| {
            (1..=MAX_SCHEMA_BYTES).contains(&name.len())
                && !name.starts_with(|first: char| first.is_ascii_digit())
                && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        };
        match self.driver {
            Driver::Etcd if self.user.is_some() != self.password.is_some() => {
                Err("an etcd user and its password must be given together")
            }
            // Otherwise one store could lie inside the keys of another.
            Driver::Etcd if self.namespace.contains('/') => Err("the prefix must not contain `/`"),
            Driver::Postgres if self.user.is_none() || self.database.is_empty() => {
                Err("it needs a user and a database, as in postgres://USER@HOST/DATABASE")
            }
            Driver::Postgres if !is_identifier(&self.namespace) => {
                Err("the schema must have 1 to 63 lowercase letters, digits or `_`, and not start with a digit")
            }
            _ => Ok(()),
        }
    }

    /// Returns the password, from the URL or from the file or environment variable that it names.
    pub(crate) fn password(&self) -> Result<Option<String>, Error> {
        let password = match &self.password {
            None => return Ok(None),
            Some(Password::Literal(password)) => Ok(password.clone()),
            Some(Password::File(path)) => std::fs::read_to_string(path)
                .map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                .map_err(|cause| format!("cannot read the password file {}: {cause}", path.display())),
            Some(Password::Variable(name)) => {
                std::env::var(name).map_err(|_| "the variable that password-env names is not set".to_owned())
            }
        };
        password.map(Some).map_err(Error::Failed)
    }
}

fn parse_endpoint(text: &str, default_port: u16) -> Result<Endpoint, &'static str> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().map_err(|_| "a port is not a number from 0 to 65535")?),
        None => (text, default_port),
    };
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => Ok(Endpoint { host: address.to_owned(), port }),
        None if host.is_empty() => Err("a host is missing"),
        None if host.contains(':') => Err("put an IPv6 address in brackets"),
        None => Ok(Endpoint { host: decode(host)?, port }),
    }
}

fn decode(text: &str) -> Result<String, &'static str> {
    percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| "a percent-encoded part is not UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_described_without_credentials() {
        for (url, expected) in [
            ("etcd://a", "etcd://a:2379/socialweb"),
            ("etcds://u:secret@a:1,[::1],[::2]:3/p/?ca-file=/ca", "etcds://a:1,[::1]:2379,[::2]:3/p"),
            ("postgresql://u:se@cret@a,b:1/d?schema=s", "postgres://a:5432,b:1/d?schema=s"),
            ("postgres://u:secret/@a/d", "the given URL"),
        ] {
            assert_eq!(redact(url), expected);
        }
    }

    #[test]
    fn postgres_uses_tls_unless_it_is_local_or_disabled() {
        for (url, expected) in [
            ("postgres://u@db.example/d", true),
            ("postgres://u@localhost,db.example/d", true),
            ("postgres://u@127.0.0.1/d?sslrootcert=/ca", true),
            ("postgres://u@db.example/d?sslmode=disable", false),
            ("postgres://u@db.example/d?sslmode=prefer", true),
            ("postgres://u@127.0.0.1/d?sslmode=prefer", false),
            ("postgres://u@127.0.0.1/d?sslrootcert=system", true),
            ("postgres://u@127.0.0.1,[::1],%2Frun%2Fpostgresql/d", false),
        ] {
            assert_eq!(StoreUrl::parse(url).unwrap().tls.is_some(), expected, "{url}");
        }
    }

    #[test]
    fn the_parameters_of_hosting_panels_are_accepted() {
        let text = "postgresql://db.example/d?user=u&password=p&connect_timeout=10&application_name=gateway\
                    &channel_binding=require&keepalives=1&target_session_attrs=read-write";
        let url = StoreUrl::parse(text).unwrap();
        assert_eq!((url.user.as_deref(), url.password()), (Some("u"), Ok(Some("p".to_owned()))));
        assert_eq!((url.application_name.as_deref(), url.channel_binding), (Some("gateway"), ChannelBinding::Require));
        assert_eq!(redact(text), "postgres://db.example:5432/d?schema=socialweb");
    }

    #[test]
    fn errors_name_the_problem() {
        for (url, expected) in [
            ("mysql://a", "must start with"),
            ("etcd://", "host is missing"),
            ("etcd://u:secret", "port is not a number"),
            ("etcd://::1:2379", "brackets"),
            ("etcd://u@a", "given together"),
            ("etcd://a/b/c", "prefix"),
            ("etcd://a?ca-file=/ca", "disables TLS"),
            ("etcds://a?cert-file=/c", "given together"),
            ("etcd://u:p@a?password-env=P", "more than one"),
            ("postgres://a/d", "needs a user"),
            ("postgres://u@a/d?options=-csynchronous_commit%3Doff", "parameters are"),
            ("postgres://u:p@a/d?password=secret", "more than one"),
            ("postgres://u@a/d?sslmode=on", "sslmode must be"),
            ("postgres://u@a/d?channel_binding=on", "channel_binding must be"),
            ("postgres://u@a/d?pool-size=0", "pool-size must be"),
            ("postgres://u@a/d?schema=a;b", "schema must have"),
        ] {
            let error = StoreUrl::parse(url).err().unwrap();
            assert!(error.contains(expected), "{url}: {error}");
        }
    }

    #[test]
    fn passwords_come_from_the_url_a_file_or_the_environment() {
        let password = |url: &str| StoreUrl::parse(url).unwrap().password();
        assert_eq!(password("etcd://u:a%2Fb@h"), Ok(Some("a/b".to_owned())));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, " a b\n").unwrap();
        assert_eq!(
            password(&format!("etcd://u@h?password-file={}", file.path().display())),
            Ok(Some(" a b".to_owned()))
        );
        assert_eq!(password("etcd://u@h?password-env=PATH"), Ok(std::env::var("PATH").ok()));
        assert!(password("etcd://u@h?password-env=NO_SUCH_VARIABLE").unwrap_err().to_string().contains("not set"));
    }
}
