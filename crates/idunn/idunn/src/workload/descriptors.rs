//! Passes a service's two signing keys as descriptors 3 and 4, with the variables of `sd_listen_fds(3)`.
//!
//! CultLib requires files that only root can open, and systemd has `OpenFile=` only from version 253. Both drivers
//! therefore open the files as the stdin and stderr of a shell, which renumbers them and executes the service.

use super::Launch;
use std::fs::File;
use std::io;
use std::path::Path;

/// The names of the credentials that are passed as descriptors, in order: the instance key and the service key.
pub(crate) const NAMES: [&str; 2] = ["gamecult-idunn-runtime-activation-key", "gamecult-runtime-presence-identity"];

/// The open keys, by the stream on which the shell expects them.
pub(super) struct KeyFiles {
    pub(super) stdin: File,
    pub(super) stderr: File,
}

impl KeyFiles {
    /// Opens the keys in a directory of credentials. Returns `None` if the launch has no such credentials.
    pub(super) fn open(directory: &Path) -> io::Result<Option<Self>> {
        let Some(stdin) = durable_files::ignore_not_found(File::open(directory.join(NAMES[0])))? else {
            return Ok(None);
        };
        Ok(Some(Self { stdin, stderr: File::open(directory.join(NAMES[1]))? }))
    }
}

/// Returns whether a credential is passed as a descriptor.
pub(super) fn is_descriptor(credential: &str) -> bool {
    NAMES.contains(&credential)
}

/// Returns the program and arguments that run `launch` with [`KeyFiles`].
pub(super) fn command_line(launch: &Launch) -> Vec<String> {
    let script = format!(
        r#"export LISTEN_PID=$$ LISTEN_FDS=2 LISTEN_FDNAMES={}; exec "$0" "$@" 3<&0 4<&2 </dev/null 2>&1"#,
        NAMES.join(":")
    );
    let mut command = vec!["/bin/sh".to_owned(), "-c".to_owned(), script, launch.executable.display().to_string()];
    command.extend(launch.arguments.iter().cloned());
    command
}
