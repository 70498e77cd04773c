//! External inputs: files from the network, fetched by an unprivileged program and known by their digests.

#[cfg(test)]
mod tests;

use crate::command::{Bounds, Running, lock, run_as};
use crate::declaration::ExternalInput;
use os_linux::child::ChildLimits;
use ring::digest::{Context, SHA256};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The inputs that were fetched, each under its digest. An operator may also put them there by hand.
#[derive(Clone, Debug)]
pub struct Inputs {
    /// Where they are.
    pub root: PathBuf,
    /// The longest that is fetched, in bytes.
    pub maximum_bytes: u64,
    /// Whom to trust for `https`, as a file of certificates. Without it, whom this host trusts.
    pub authorities: Option<PathBuf>,
}

/// An input cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// It is not what the recipe says, or cannot be fetched.
    #[error("input {input}: {problem}")]
    Refused {
        /// Its name.
        input: String,
        /// What is wrong.
        problem: String,
    },
    /// Something failed on this host, or took too long, or was cancelled.
    #[error("cannot store input {input}")]
    Io {
        /// Its name.
        input: String,
        /// Why.
        source: io::Error,
    },
}

impl Inputs {
    /// Finds an input, or fetches it as the user and group `fetcher`. The answer is where it is.
    ///
    /// # Errors
    /// When it cannot be fetched, or is not what the recipe says.
    pub fn get(&self, input: &ExternalInput, fetcher: (u32, u32), bounds: &Bounds) -> Result<PathBuf, InputError> {
        let path = self.root.join(input.sha256.as_str());
        let failed = |source| InputError::Io { input: input.id.to_string(), source };
        let is_there = || match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            file => Ok(digest(file?, &mut io::sink())? == input.sha256.as_str()),
        };
        if is_there().map_err(failed)? {
            return Ok(path);
        }
        fs::create_dir_all(&self.root).map_err(failed)?;
        let staged = path.with_extension("new");
        let mut file = lock(&staged, bounds).map_err(failed)?;
        // Whoever held the lock may have fetched it.
        if is_there().map_err(failed)? {
            return Ok(path);
        }
        let fetched = file.set_len(0).map_err(failed).and_then(|()| self.fetch(input, fetcher, &mut file, bounds));
        let result = fetched.and_then(|()| fs::rename(&staged, &path).map_err(failed));
        // It stays, empty, for the next who locks it.
        result.inspect_err(|_| _ = file.set_len(0)).map(|()| path)
    }

    fn fetch(
        &self,
        input: &ExternalInput,
        fetcher: (u32, u32),
        file: &mut File,
        bounds: &Bounds,
    ) -> Result<(), InputError> {
        let failed = |source| InputError::Io { input: input.id.to_string(), source };
        let refused = |problem| InputError::Refused { input: input.id.to_string(), problem };
        let mut command = Command::new("curl");
        command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").stdin(Stdio::null()).current_dir("/");
        command.envs(crate::command::proxy_variables());
        // Its own configuration is nobody's, which is said first.
        command.args(["--disable", "--fail", "--silent", "--show-error", "--location", "--max-redirs", "5"]);
        command.args([
            "--proto",
            "=https",
            "--proto-redir",
            "=https",
            "--max-filesize",
            &self.maximum_bytes.to_string(),
        ]);
        if let Some(authorities) = &self.authorities {
            command.arg("--cacert").arg(authorities);
        }
        command.args(["--url", input.url.as_str()]);
        run_as(&mut command, fetcher);
        let mut running = Running::start(&mut command, ChildLimits::default(), bounds).map_err(failed)?;
        let found = digest(running.by_ref().take(self.maximum_bytes + 1), file).map_err(failed)?;
        if file.metadata().map_err(failed)?.len() > self.maximum_bytes {
            return Err(refused(format!("{} is longer than {} bytes", input.url, self.maximum_bytes)));
        }
        let (status, complaint) = running.finish().map_err(failed)?;
        if !status.success() {
            return Err(refused(format!("{} cannot be fetched: {complaint}", input.url)));
        }
        if found != input.sha256.as_str() {
            return Err(refused(format!(
                "{} has the SHA-256 {found}, and the recipe expects {}",
                input.url, input.sha256
            )));
        }
        file.sync_all().map_err(failed)
    }
}

fn digest(mut from: impl Read, to: &mut impl Write) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = from.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        context.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
    }
    Ok(context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
}
