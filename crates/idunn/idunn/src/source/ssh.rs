//! SSH for Git: one key, strict host key checking, and no configuration files.

use super::SourceError;
use crate::build::runner::set_owner;
use crate::config::binding::Repository;
use crate::system::accounts;
use crate::system::command::is_root;
use crate::util::atomic_file::replace_file;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Git runs this command through a shell, so the paths are passed in variables and need no escaping.
const SSH_COMMAND: &str = "ssh -F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=yes \
                       -o UpdateHostKeys=no -o \"UserKnownHostsFile=$IDUNN_KNOWN_HOSTS\" -i \"$IDUNN_SSH_KEY\"";

/// Copies of the key and the host keys that Git's user can read. Dropping this removes them.
pub(super) struct Ssh {
    key: PathBuf,
    known_hosts: PathBuf,
}

impl Ssh {
    pub(super) fn prepare(mirror: &Path, repository: &Repository) -> Result<Self, SourceError> {
        let (uid, gid) = repository.user.ids();
        if is_root() && !accounts::users().map_err(SourceError::io("cannot read /etc/passwd"))?.contains(&uid) {
            return Err(SourceError::Refused(format!(
                "ssh needs an account for user {uid} (`repository.user`): `useradd --system --uid {uid} idunn-git`"
            )));
        }
        let ssh = Self { key: mirror.with_extension("key"), known_hosts: mirror.with_extension("hosts") };
        for (source, copy) in
            [(&repository.ssh_key_file, &ssh.key), (&repository.ssh_known_hosts_file, &ssh.known_hosts)]
        {
            let contents = source
                .as_ref()
                .map(|path| fs::read(path.as_path()).map_err(SourceError::io(format!("cannot read {path}"))));
            replace_file(copy, 0o600, &contents.transpose()?.unwrap_or_default())
                .and_then(|()| set_owner(copy, (uid, gid)))
                .map_err(SourceError::io(format!("cannot write {}", copy.display())))?;
        }
        Ok(ssh)
    }

    pub(super) fn configure(&self, git: &mut Command) {
        git.env("GIT_SSH_COMMAND", SSH_COMMAND)
            .env("IDUNN_SSH_KEY", &self.key)
            .env("IDUNN_KNOWN_HOSTS", &self.known_hosts);
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        // The next fetch replaces a copy that remains.
        let _ = (fs::remove_file(&self.key), fs::remove_file(&self.known_hosts));
    }
}
