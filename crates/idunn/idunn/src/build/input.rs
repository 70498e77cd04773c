//! Downloads external build inputs as an unprivileged user and verifies their digests.
//!
//! An input is a file that the repository's build instructions (the recipe) list by URL and SHA-256.

#[cfg(test)]
mod tests;

use crate::config::recipe::ExternalInput;
use crate::system::command::{Deadline, Subprocess, lock, run_as};
use os_linux::child::ChildLimits;
use ring::digest::{Context, SHA256};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// A cache of inputs, named by digest. An operator may also add files to it manually.
#[derive(Clone, Debug)]
pub struct Inputs {
    /// The cache directory.
    pub root: PathBuf,
    /// The maximum size of a download.
    pub maximum_bytes: u64,
    /// A CA bundle for HTTPS. Defaults to the host's trust store.
    pub authorities: Option<PathBuf>,
}

/// An error from fetching an input.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// The download failed or has the wrong digest.
    #[error("input {input}: {problem}")]
    Refused {
        /// The ID of the input.
        input: String,
        /// The description of the problem.
        problem: String,
    },
    /// A local I/O error, a timeout or a cancellation.
    #[error("cannot store input {input}")]
    Io {
        /// The ID of the input.
        input: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl Inputs {
    /// Returns the path of a cached input. If necessary, downloads it with the UID and GID in `download_user`.
    ///
    /// # Errors
    /// Fails if the download fails or has the wrong digest.
    pub fn get(
        &self,
        input: &ExternalInput,
        download_user: (u32, u32),
        deadline: &Deadline,
    ) -> Result<PathBuf, InputError> {
        let path = self.root.join(input.sha256.as_str());
        let io_error = |source| InputError::Io { input: input.id.to_string(), source };
        let is_cached = || match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            file => Ok(copy_and_hash(file?, &mut io::sink())? == input.sha256.as_str()),
        };
        if is_cached().map_err(io_error)? {
            return Ok(path);
        }
        fs::create_dir_all(&self.root).map_err(io_error)?;
        let staged = path.with_extension("new");
        let mut file = lock(&staged, deadline).map_err(io_error)?;
        // The previous holder of the lock may have downloaded it.
        if is_cached().map_err(io_error)? {
            return Ok(path);
        }
        let fetched =
            file.set_len(0).map_err(io_error).and_then(|()| self.fetch(input, download_user, &mut file, deadline));
        let result = fetched.and_then(|()| fs::rename(&staged, &path).map_err(io_error));
        // Truncate the file but keep it, because other builds may be waiting for its lock.
        result.inspect_err(|_| _ = file.set_len(0)).map(|()| path)
    }

    fn fetch(
        &self,
        input: &ExternalInput,
        download_user: (u32, u32),
        file: &mut File,
        deadline: &Deadline,
    ) -> Result<(), InputError> {
        let io_error = |source| InputError::Io { input: input.id.to_string(), source };
        let download_error = |problem| InputError::Refused { input: input.id.to_string(), problem };
        // The repository chooses the server, so its response is parsed by an unprivileged process and not by the daemon.
        let mut command = Command::new("curl");
        command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").stdin(Stdio::null()).current_dir("/");
        command.envs(crate::system::command::proxy_variables());
        // `--disable` skips `.curlrc`, and must be the first argument.
        command.args(["--disable", "--fail", "--silent", "--show-error", "--location", "--max-redirs", "5"]);
        command.args([
            "--proto",
            "=https",
            "--proto-redir",
            "=https",
            "--max-filesize",
            &self.maximum_bytes.to_string(),
        ]);
        if let Some(ca_bundle) = &self.authorities {
            command.arg("--cacert").arg(ca_bundle);
        }
        command.args(["--url", input.url.as_str()]);
        run_as(&mut command, download_user);
        let mut curl = Subprocess::start(&mut command, ChildLimits::default(), deadline).map_err(io_error)?;
        let actual_sha256 = copy_and_hash(curl.by_ref().take(self.maximum_bytes + 1), file).map_err(io_error)?;
        if file.metadata().map_err(io_error)?.len() > self.maximum_bytes {
            return Err(download_error(format!("{} is longer than {} bytes", input.url, self.maximum_bytes)));
        }
        let (status, stderr) = curl.finish().map_err(io_error)?;
        if !status.success() {
            return Err(download_error(format!("{} cannot be fetched: {stderr}", input.url)));
        }
        if actual_sha256 != input.sha256.as_str() {
            return Err(download_error(format!(
                "{} has the SHA-256 {actual_sha256}, and the recipe expects {}",
                input.url, input.sha256
            )));
        }
        file.sync_all().map_err(io_error)
    }
}

fn copy_and_hash(mut reader: impl Read, writer: &mut impl Write) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let bytes_read = reader.read(&mut buffer)?;
        if bytes_read == 0 {
            break;
        }
        context.update(&buffer[..bytes_read]);
        writer.write_all(&buffer[..bytes_read])?;
    }
    Ok(data_encoding::HEXLOWER.encode(context.finish().as_ref()))
}
