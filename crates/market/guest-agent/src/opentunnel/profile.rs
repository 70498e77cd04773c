//! The files of one tunnel, in the layout that the protocol defines.

use crate::files;
use atproto::Secret;
use durable_files::AtomicFile;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use runtime::BoxError;
use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, io};

/// Exists once the tunnel has a certificate. Scripts read the host name from it.
const TUNNEL_FILE: &str = "tunnel.json";
const PENDING_FILE: &str = "pending.json";
const TOKEN_FILE: &str = "token";
const KEY_FILE: &str = "private-key.pem";
const CERTIFICATE_FILE: &str = "certificate.pem";
const CHAIN_FILE: &str = "chain.pem";
/// Locked while a bridge is attached.
const CONNECTED_FILE: &str = "connected.lock";

/// Maps a subdomain, or `@` for the tunnel's own name, to a `HOST:PORT`.
pub(super) type Routes = BTreeMap<String, String>;

#[derive(Deserialize)]
pub(super) struct Tunnel {
    pub(super) id: String,
    pub(super) hostname: String,
}

/// A tunnel and its credential.
pub(super) struct Identity {
    pub(super) id: String,
    pub(super) hostname: String,
    pub(super) token: Secret,
}

#[derive(Deserialize)]
pub(super) struct Certificate {
    certificate: String,
    chain: String,
    expiry: String,
}

pub(super) struct Profile {
    directory: PathBuf,
    routes_path: PathBuf,
}

impl Profile {
    pub(super) fn open(name: &str) -> Result<Self, BoxError> {
        if !is_label(name) {
            return Err("--profile must consist of lower-case letters, digits and hyphens".into());
        }
        let directory = base_directory("XDG_DATA_HOME", ".local/share")?.join(name);
        let routes_path = base_directory("XDG_CONFIG_HOME", ".config")?.join(format!("{name}.toml"));
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        created.map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        Ok(Self { directory, routes_path })
    }

    pub(super) fn routes(&self) -> Result<Routes, BoxError> {
        let path = &self.routes_path;
        parse_routes(&read(path)?).map_err(|error| format!("{} is invalid: {error}", path.display()).into())
    }

    pub(super) fn identity(&self) -> Result<Option<Identity>, BoxError> {
        self.read_identity(TUNNEL_FILE)
    }

    pub(super) fn pending_identity(&self) -> Result<Option<Identity>, BoxError> {
        self.read_identity(PENDING_FILE)
    }

    /// Stores a new tunnel with a new key and its certificate signing request (CSR).
    pub(super) fn store_pending(&self, Identity { id, hostname, token }: &Identity) -> Result<(), BoxError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut parameters = CertificateParams::new([hostname.clone(), format!("*.{hostname}")])?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, hostname.as_str());
        let csr = parameters.serialize_request(&key)?.pem()?;
        self.write(TOKEN_FILE, token.expose())?;
        self.write(KEY_FILE, &key.serialize_pem())?;
        self.write(PENDING_FILE, &json!({"id": id, "hostname": hostname, "csr": csr}).to_string())
    }

    pub(super) fn csr(&self) -> Result<String, BoxError> {
        #[derive(Deserialize)]
        struct Pending {
            csr: String,
        }
        Ok(files::read_json::<Pending>(&self.directory.join(PENDING_FILE))?.csr)
    }

    /// Stores a certificate if it matches the key, and so completes a pending tunnel.
    pub(super) fn store_certificate(&self, identity: &Identity, issued: &Certificate) -> Result<(), BoxError> {
        self.tls_config_with(&issued.certificate, &issued.chain)?;
        self.write(CHAIN_FILE, &issued.chain)?;
        self.write(CERTIFICATE_FILE, &issued.certificate)?;
        let tunnel = json!({"id": identity.id, "hostname": identity.hostname, "certificateExpiry": issued.expiry});
        self.write(TUNNEL_FILE, &tunnel.to_string())?;
        // The file is ignored from now on, and is already absent at a renewal.
        let _ = fs::remove_file(self.directory.join(PENDING_FILE));
        Ok(())
    }

    pub(super) fn tls_config(&self) -> Result<Arc<ServerConfig>, BoxError> {
        self.tls_config_with(&self.read(CERTIFICATE_FILE)?, &self.read(CHAIN_FILE)?)
    }

    /// Makes [`Self::is_connected`] true in all processes until the result is dropped.
    pub(super) fn mark_connected(&self) -> io::Result<File> {
        let file = File::create(self.directory.join(CONNECTED_FILE))?;
        file.lock_shared()?;
        Ok(file)
    }

    pub(super) fn is_connected(&self) -> io::Result<bool> {
        match File::create(self.directory.join(CONNECTED_FILE))?.try_lock() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn tls_config_with(&self, certificate: &str, chain: &str) -> Result<Arc<ServerConfig>, BoxError> {
        let full_chain = format!("{certificate}\n{chain}");
        let key_pair = transport::key_pair::parse(full_chain.as_bytes(), self.read(KEY_FILE)?.as_bytes())?;
        let resolver = Arc::new(SingleCertAndKey::from(key_pair));
        Ok(Arc::new(transport::tls::server_builder().with_no_client_auth().with_cert_resolver(resolver)))
    }

    fn read_identity(&self, name: &str) -> Result<Option<Identity>, BoxError> {
        let path = self.directory.join(name);
        if !path.try_exists()? {
            return Ok(None);
        }
        let Tunnel { id, hostname } = files::read_json(&path)?;
        Ok(Some(Identity { id, hostname, token: Secret::new(self.read(TOKEN_FILE)?.trim()) }))
    }

    fn read(&self, name: &str) -> Result<String, BoxError> {
        read(&self.directory.join(name))
    }

    /// The write is durable, because a VM can report only one URL for each tag.
    fn write(&self, name: &str, content: &str) -> Result<(), BoxError> {
        let path = self.directory.join(name);
        let written = AtomicFile::new(&path).write(content.as_bytes());
        written.map_err(|error| format!("cannot write {}: {error}", path.display()).into())
    }
}

fn read(path: &Path) -> Result<String, BoxError> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()).into())
}

fn base_directory(variable: &str, default_in_home: &str) -> Result<PathBuf, BoxError> {
    let base = match env::var_os(variable) {
        Some(path) if !path.is_empty() => PathBuf::from(path),
        _ => {
            env::home_dir().ok_or_else(|| format!("there is no home directory; set {variable}"))?.join(default_in_home)
        }
    };
    Ok(base.join("opentunnel"))
}

fn is_label(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn parse_routes(text: &str) -> Result<Routes, BoxError> {
    #[derive(Deserialize)]
    struct Config {
        #[serde(default)]
        routes: Routes,
    }
    let Config { routes } = toml::from_str(text)?;
    if routes.is_empty() {
        return Err("it has no routes; add a line such as web = \"127.0.0.1:8080\" below [routes]".into());
    }
    for (name, target) in &routes {
        if name != "@" && !is_label(name) {
            return Err(format!("the name of the route {name:?} must be @ or a lower-case DNS label").into());
        }
        let (host, port) = target.rsplit_once(':').unwrap_or_default();
        if host.is_empty() || host.contains('/') || port.parse::<u16>().is_err() {
            return Err(format!("the target of the route {name} must have the form HOST:PORT").into());
        }
    }
    Ok(routes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_parsed_or_refused_by_name() {
        let parse = |line: &str| parse_routes(&format!("[routes]\n{line}\n"));
        assert_eq!(parse("0123456789012345 = \"127.0.0.1:80\"").unwrap()["0123456789012345"], "127.0.0.1:80");
        for (line, expected) in [
            ("", "no routes"),
            ("Web = \"127.0.0.1:80\"", "DNS label"),
            ("web = \"80\"", "HOST:PORT"),
            ("web = \"http://localhost:80\"", "HOST:PORT"),
            ("web = { target = \"127.0.0.1:80\" }", "expected a string"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
