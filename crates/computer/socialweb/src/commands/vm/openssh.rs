//! Lets OpenSSH reach a VM: `proxy` carries its connection, and `ssh-config` configures it.

use super::backend::Backend;
use super::dialer::{Dialer, Stream};
use super::session::join_quoted;
use super::stdio::{self, CHUNK_BYTES, Chunk, Output};
use super::tracker::Tracker;
use crate::arguments::remote::ConfigFlag;
use crate::arguments::vm::{Transport, TransportFlags};
use crate::output::Format;
use crate::paths::private_directory;
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use durable_files::{AtomicFile, Durability};
use rental_client::Rental;
use serde_json::json;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{sleep, timeout};

/// The time for the VM's SSH server to send its first bytes. It may still be starting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Connects standard input and output to the VM's SSH server until the server closes the connection.
pub(super) async fn proxy(backend: &dyn Backend, flags: &TransportFlags, rental: Rental) -> Result<()> {
    let tracker = Tracker::new(backend, rental, None);
    let work = async {
        let rental = tracker.ready().await?;
        let dialer = Dialer::new(backend, flags, &rental).await?;
        let forward = async {
            let stream = timeout(GREETING_TIMEOUT, open_when_listening(&dialer, &rental)).await;
            forward(stream.ok().with_context(|| format!("the SSH server of VM {} does not respond", rental.name))??)
                .await
        };
        let result = tokio::select! {
            result = forward => result,
            error = tracker.end() => Err(error),
        };
        dialer.close().await;
        result
    };
    tracker.during(Box::pin(work)).await
}

/// Opens streams until one has data. A VM closes the stream at once while its SSH server is not listening.
async fn open_when_listening(dialer: &Dialer, rental: &Rental) -> Result<BufReader<Stream>> {
    loop {
        match dialer.open(rental).await {
            Ok(stream) => {
                let mut stream = BufReader::new(stream);
                if stream.fill_buf().await.is_ok_and(|data| !data.is_empty()) {
                    return Ok(stream);
                }
            }
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn forward(stream: BufReader<Stream>) -> Result<()> {
    let (receive, mut send) = tokio::io::split(stream);
    let upload = async {
        let mut input = stdio::read_input();
        while let Some(data) = input.recv().await
            && send.write_all(&data).await.is_ok()
        {}
        let _ = send.shutdown().await;
        std::future::pending::<Infallible>().await
    };
    let download = async {
        let mut receive = BufReader::with_capacity(CHUNK_BYTES, receive);
        let output = Output::new();
        let result = loop {
            match receive.fill_buf().await.map(Bytes::copy_from_slice) {
                Ok(data) if data.is_empty() => break Ok(()),
                Ok(data) => {
                    receive.consume(data.len());
                    if !output.write(Chunk::Stdout(data)).await {
                        break Ok(());
                    }
                }
                Err(error) => break Err(error).context("the connection to the VM was lost"),
            }
        };
        // Writing fails only if the SSH client has exited.
        let _ = output.finish().await;
        result
    };
    tokio::select! {
        result = download => result,
        never = upload => match never {},
    }
}

/// The private keys and known-hosts files that `ssh-config` has written, in one directory per rental.
pub(super) struct KeyFiles(PathBuf);

impl KeyFiles {
    pub(super) fn new(config: &ConfigFlag) -> Result<Self> {
        Ok(Self(config.login_store()?.config_directory().join("ssh")))
    }

    fn directory(&self, rental: &Rental) -> PathBuf {
        // The ID comes from the gateway, so it is not used as a file name.
        self.0.join(data_encoding::HEXLOWER.encode(&atproto::sha256(format!("{} {}", rental.owner, rental.id))[..8]))
    }

    /// Deletes the files of a rental that has ended. A failure is harmless, because the key no longer opens a VM.
    pub(super) fn remove(&self, rental: &Rental) {
        let _ = std::fs::remove_dir_all(self.directory(rental));
    }
}

/// Writes the VM's key files, and prints a `Host` section that uses them.
pub(super) async fn print_config(
    backend: &dyn Backend,
    flags: &TransportFlags,
    name: &str,
    files: &KeyFiles,
    output: Format,
) -> Result<()> {
    let tracker = Tracker::new(backend, backend.get(name).await?, None);
    let rental = tracker.during(tracker.ready()).await?;
    let directory = files.directory(&rental);
    let identity_file = directory.join("identity");
    let known_hosts_file = directory.join("known_hosts");
    private_directory(&directory)?;
    AtomicFile::new(&identity_file)
        .durability(Durability::Content)
        .write_if_changed(backend.ssh_key(&rental).await?.expose())?;
    AtomicFile::new(&known_hosts_file)
        .durability(Durability::Content)
        .write_if_changed(rental_client::ssh::known_hosts(&rental, name)?)?;

    let program = std::env::current_exe().context("cannot find this program")?;
    let mut words = vec![program.display().to_string()];
    words.extend(["vm", "proxy", name].map(String::from));
    words.extend(backend.flags());
    if flags.transport == Transport::Webrtc {
        super::webrtc::ssh_tag(&rental)?;
        words.push("--transport=webrtc".into());
        words.extend(flags.stun_server.iter().map(|server| format!("--stun-server={server}")));
    }
    let links = backend.link_settings(&rental)?;
    words.extend(links.allowed_networks.iter().map(|network| format!("--atproto-allow-network={network}")));
    // The other link flags require --link-relay.
    if !links.relays.is_empty() {
        words.extend(links.relays.iter().map(|relay| format!("--link-relay={relay}")));
        words.extend(links.discovery.map(|url| format!("--link-discovery={url}")));
        words.extend(links.udp.map(|address| format!("--link-udp={address}")));
        if let Some(pem) = &links.relay_ca_pem {
            let file = directory.join("relay-ca.pem");
            AtomicFile::new(&file).durability(Durability::Content).write_if_changed(pem)?;
            words.push(format!("--link-relay-ca={}", file.display()));
        }
    }
    let proxy_command = if cfg!(windows) { join_for_windows(&words)? } else { join_quoted(&words) };
    let config = render_config(name, &identity_file, &known_hosts_file, &proxy_command)?;
    let fields = json!({
        "host": name, "user": rental_client::ssh::USER, "identityFile": identity_file, "knownHostsFile": known_hosts_file,
        "proxyCommand": proxy_command, "config": config,
    });
    output.print(&fields, || config)
}

fn render_config(name: &str, identity_file: &Path, known_hosts_file: &Path, proxy_command: &str) -> Result<String> {
    ensure!(!proxy_command.contains(char::is_control), "OpenSSH cannot use a path with control characters");
    let proxy_command = proxy_command.replace('%', "%%");
    let user = rental_client::ssh::USER;
    let identity_file = quote(identity_file)?;
    let known_hosts_file = quote(known_hosts_file)?;
    Ok(format!(
        "Host {name}
  User {user}
  ProxyCommand {proxy_command}
  IdentityFile {identity_file}
  IdentitiesOnly yes
  HostKeyAlias {name}
  UserKnownHostsFile {known_hosts_file}
  GlobalKnownHostsFile /dev/null
  StrictHostKeyChecking yes
  UpdateHostKeys no
  ServerAliveInterval 15
"
    ))
}

/// Quotes a path for OpenSSH's configuration, in which `%` and `${` start substitutions.
fn quote(path: &Path) -> Result<String> {
    match path.to_str() {
        Some(text) if !text.contains("${") && !text.contains(char::is_control) => {
            let backslash = if cfg!(windows) { "/" } else { r"\\" };
            Ok(format!("\"{}\"", text.replace('\\', backslash).replace('"', "\\\"").replace('%', "%%")))
        }
        _ => bail!("OpenSSH cannot use the path {}; pass another directory with --config", path.display()),
    }
}

/// Returns a `ProxyCommand` for Windows. Microsoft's OpenSSH starts it without a POSIX shell, and that of Git for
/// Windows with one. Both accept double quotes, and paths with forward slashes.
fn join_for_windows(words: &[String]) -> Result<String> {
    let quote_word = |word: &String| {
        ensure!(
            !word.contains(['"', '$', '`']),
            "OpenSSH cannot use {word}; choose a path or URL without quotes, dollar signs and backticks"
        );
        Ok(format!("\"{}\"", word.replace('\\', "/")))
    };
    Ok(words.iter().map(quote_word).collect::<Result<Vec<_>>>()?.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_windows_proxy_command_has_double_quotes_and_forward_slashes() {
        let words = [r"C:\Program Files\socialweb.exe", r"--config=C:\Users\O'Neil\"].map(String::from);
        let expected = r#""C:/Program Files/socialweb.exe" "--config=C:/Users/O'Neil/""#;
        assert_eq!(join_for_windows(&words).unwrap(), expected);
        assert!(join_for_windows(&["$(date)".into()]).unwrap_err().to_string().contains("dollar signs"));
    }
}
