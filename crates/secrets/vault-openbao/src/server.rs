//! Runs an OpenBao server: adopts or starts its process, restarts it, initializes it and unseals it.
//!
//! The server keeps its data in its own directory and does not depend on the store, so it can start first and unwrap
//! the store's key. The process that locks the directory *controls* the server. Other processes are only its clients.

mod files;
pub(crate) mod process;

use crate::client::{Client, read_credential};
use crate::{Error, Login, RemoteOptions, ServerOptions};
use files::{CERTIFICATE_FILE, DATA_DIRECTORY, INITIALIZING_FILE, ROOT_TOKEN_FILE, UNSEAL_KEY_FILE};
use os_linux::process::Process;
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;
use serde_json::json;
use std::fs::{self, File, TryLockError};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A process that has not responded for this long is killed and restarted.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Server {
    directory: PathBuf,
    unseal_key_file: PathBuf,
    pub(crate) executable: PathBuf,
    address: SocketAddr,
    state: Mutex<State>,
}

#[derive(Deserialize)]
struct InitialKeys {
    keys_base64: Vec<String>,
    root_token: String,
}

#[derive(Deserialize)]
struct SealStatus {
    sealed: bool,
}

struct State {
    /// The lock of the directory. `None` after [`Server::release`].
    lock: Option<File>,
    process: Option<Process>,
    /// Whether this process started `process`, as opposed to adopting it.
    spawned: bool,
    /// Whether `process` has ever responded.
    responded: bool,
    /// The time of the last response, or of the start.
    last_seen: Instant,
}

/// Returns the settings with which a client reaches the server of `directory`.
pub(crate) fn client_options(directory: &Path) -> Result<RemoteOptions, Error> {
    let address = files::configured_address(directory)
        .ok_or_else(|| Error::Unreachable("another process is starting it".to_owned()))?;
    let login = Login::Token { file: directory.join(ROOT_TOKEN_FILE) };
    let mut options = RemoteOptions::new(&format!("https://{address}"), login);
    options.ca_file = Some(directory.join(CERTIFICATE_FILE));
    Ok(options)
}

impl Server {
    /// Takes control of the server and adopts its process, if any. Returns `None` if another process has control.
    pub(crate) fn lock(options: &ServerOptions) -> Result<Option<Self>, Error> {
        let directory = options.directory.clone();
        let lock = files::open_directory(&directory)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => return Ok(None),
            result => result.map_err(|error| Error::io("lock", &directory)(error.into()))?,
        }
        files::check_owner(&directory)?;
        let executable = process::locate(options.executable.as_deref())?;
        let unseal_key_file = options.unseal_key_file.clone().unwrap_or_else(|| directory.join(UNSEAL_KEY_FILE));
        recover_initialization(&directory, &unseal_key_file)?;
        files::ensure_certificate(&directory)?;
        let (process, address) = match adopt(options, &executable)? {
            Some((process, address)) => (Some(process), address),
            None => (None, files::choose_address(&directory, options.port)?),
        };
        files::write_config(&directory, address)?;
        let responded = process.is_some();
        let state = State { lock: Some(lock), process, spawned: false, responded, last_seen: Instant::now() };
        Ok(Some(Self { directory, unseal_key_file, executable, address, state: Mutex::new(state) }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.state().process.as_ref().map(|process| process.id().pid)
    }

    /// Starts the process unless it is running. Fails once for each process that exits without ever responding.
    pub(crate) fn ensure_running(&self) -> Result<(), Error> {
        let mut state = self.state();
        if state.lock.is_none() {
            return Err(Error::Unreachable("it was stopped".to_owned()));
        }
        let has_exited =
            state.process.as_ref().is_some_and(|process| process.wait_ended(Duration::ZERO).unwrap_or(false));
        // Logging is best effort, and there is no output before the first start.
        let _ = process::drain_output(&self.directory);
        if let Some(process) = state.process.take_if(|_| has_exited) {
            let status = process.reap().map(|status| status.to_string());
            if !state.responded {
                return Err(process::startup_error(&self.directory));
            }
            tracing::warn!(status, "OpenBao has exited; restarting it");
        }
        match &state.process {
            Some(process) if state.last_seen.elapsed() > LIVENESS_TIMEOUT => {
                tracing::warn!("OpenBao does not respond; killing it");
                process.kill().map_err(Error::io("kill", &self.executable))
            }
            Some(_) => Ok(()),
            None => {
                files::write_config(&self.directory, self.address)?;
                let process = process::spawn(&self.directory, &self.executable);
                state.process = Some(process.map_err(Error::io("start", &self.executable))?);
                (state.spawned, state.responded, state.last_seen) = (true, false, Instant::now());
                Ok(())
            }
        }
    }

    /// Asks the process to exit. [`Self::ensure_running`] then starts another.
    pub(crate) fn restart(&self) -> Result<(), Error> {
        self.state().process.as_ref().map_or(Ok(()), Process::terminate).map_err(Error::io("stop", &self.executable))
    }

    pub(crate) fn record_response(&self) {
        let mut state = self.state();
        (state.responded, state.last_seen) = (true, Instant::now());
    }

    /// Initializes the server with one unseal key, and saves that key and the root token.
    pub(crate) async fn initialize(&self, client: &Client) -> Result<(), Error> {
        if self.unseal_key_file.symlink_metadata().is_ok() {
            return Err(Error::Invalid(format!(
                "OpenBao has no data in {}, but its unseal key {} exists. Restore the data, or move the key away to \
                 start with an empty server",
                self.directory.display(),
                self.unseal_key_file.display()
            )));
        }
        let marker = self.directory.join(INITIALIZING_FILE);
        files::write_text(&marker, "")?;
        let body = json!({"secret_shares": 1, "secret_threshold": 1});
        let keys: InitialKeys = client.write_anonymously("sys/init", &body).await?.parse()?;
        files::write_text(&self.directory.join(ROOT_TOKEN_FILE), &keys.root_token)?;
        files::write_text(&self.unseal_key_file, &keys.keys_base64.concat())?;
        tracing::info!(unseal_key = %self.unseal_key_file.display(), "initialized OpenBao");
        files::remove_durably(&marker)
    }

    pub(crate) async fn unseal(&self, client: &Client) -> Result<(), Error> {
        let failed = |error: Error| {
            if error.is_transient() {
                return error;
            }
            Error::Invalid(format!("cannot unseal OpenBao: {error}. Restore {}", self.unseal_key_file.display()))
        };
        let key = read_credential(&self.unseal_key_file).map_err(failed)?;
        let response = client.write_anonymously("sys/unseal", &json!({"key": *key})).await.map_err(failed)?;
        if response.parse::<SealStatus>().map_err(failed)?.sealed {
            return Err(Error::Invalid("OpenBao needs several unseal keys; rekey it with one share".to_owned()));
        }
        tracing::info!("unsealed OpenBao");
        Ok(())
    }

    /// Gives up control, and stops the process unless it was adopted and `stop_adopted` is false.
    pub(crate) fn release(&self, stop_adopted: bool) {
        let mut state = self.state();
        if let Some(process) = state.process.take().filter(|_| stop_adopted || state.spawned) {
            if let Err(error) = process::stop(&process) {
                tracing::warn!(%error, "cannot stop OpenBao");
            }
            // Logging is best effort.
            let _ = process::drain_output(&self.directory);
        }
        state.lock = None;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.release(false);
    }
}

/// Returns the running process and its address. Stops a process whose port or executable differs from the settings.
fn adopt(options: &ServerOptions, executable: &Path) -> Result<Option<(Process, SocketAddr)>, Error> {
    let directory = &options.directory;
    let find = || {
        let Some((id, started_from)) = process::find_server(directory)? else { return Ok(None) };
        let Some(process) = Process::open(id)? else { return Ok(None) };
        match files::configured_address(directory) {
            Some(address) if started_from == executable && options.port.is_none_or(|port| port == address.port()) => {
                tracing::info!(pid = id.pid, "adopted the running OpenBao server");
                Ok(Some((process, address)))
            }
            _ => process::stop(&process).map(|()| None),
        }
    };
    find().map_err(Error::io("adopt the OpenBao server of", directory))
}

/// Handles a crash during initialization. A server whose unseal key was not saved has never held a secret, and is reset.
fn recover_initialization(directory: &Path, unseal_key_file: &Path) -> Result<(), Error> {
    let (marker, data) = (directory.join(INITIALIZING_FILE), directory.join(DATA_DIRECTORY));
    if !marker.exists() {
        return Ok(());
    }
    if !unseal_key_file.exists() && data.exists() {
        process::stop_server(directory).and_then(|()| fs::remove_dir_all(&data)).map_err(Error::io("reset", &data))?;
    }
    files::remove_durably(&marker)
}
