//! Runs Git commands on a local bare mirror of a service's repository, to fetch and read the commit to deploy.
//!
//! The repository is untrusted, so Git runs as an unprivileged user, without host configuration, hooks or prompts.

use super::SourceError;
use super::signature::Signers;
use super::ssh::Ssh;
use crate::build::runner::set_owner;
use crate::config::binding::Repository;
use crate::config::bindings::check_trusted;
use crate::config::document::MAX_BYTES;
use crate::config::document::text::{Branch, Origin, RelativePath, Revision, TagPattern};
use crate::system::command::{Deadline, Subprocess, lock, run_as};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use durable_files::{AtomicFile, Durability};
use os_linux::child::ChildLimits;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const HEAD_REF: &str = "refs/idunn/head";
const TAG_REF_PREFIX: &str = "refs/idunn/tags/";
/// The mode of a tree entry that is a submodule (a gitlink).
pub(super) const SUBMODULE_MODE: &str = "160000";
/// The limit on buffered output. Trees are streamed.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// Git's global configuration. `-c` options would not reach the `upload-pack` process of a local repository.
const CONFIG: &str = "\
[core]
\thooksPath = /dev/null
[safe]
\tdirectory = *
[gc]
\tauto = 0
[maintenance]
\tauto = false
[protocol]
\tversion = 2
[transfer]
\tfsckObjects = true
[fetch]
\trecurseSubmodules = false
[versionsort]
\tsuffix = -
[http]
\tfollowRedirects = initial
";

/// Creates the mirror directory and the shared Git configuration.
pub(super) fn prepare(root: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o711).create(root)?;
    // The daemon and its clients may do this at the same time.
    AtomicFile::new(config_path(root))
        .temporary_affixes("gitconfig.", "")
        .mode(0o644)
        .durability(Durability::None)
        .write(CONFIG)
}

fn config_path(root: &Path) -> PathBuf {
    root.join("gitconfig")
}

/// An exclusively locked mirror.
pub(super) struct Git<'a> {
    mirror: PathBuf,
    config: PathBuf,
    repository: &'a Repository,
    origin: &'a Origin,
    deadline: Deadline,
    ssh: Option<Ssh>,
    _lock: File,
}

impl<'a> Git<'a> {
    pub(super) fn open(
        root: &Path,
        mirror: PathBuf,
        repository: &'a Repository,
        origin: &'a Origin,
        deadline: Deadline,
    ) -> Result<Self, SourceError> {
        let open_error = || SourceError::io(format!("cannot open {}", mirror.display()));
        let lock = lock(&mirror.with_extension("lock"), &deadline).map_err(open_error())?;
        let ssh = origin.is_ssh().then(|| Ssh::prepare(&mirror, repository)).transpose()?;
        let git =
            Self { mirror: mirror.clone(), ssh, config: config_path(root), repository, origin, deadline, _lock: lock };
        create_mirror_directory(&mirror, repository.user.ids()).map_err(open_error())?;
        // Any lock files are stale: this process holds the mirror's lock, and Git exits with its parent.
        let mut find = Command::new("find");
        find.arg(&mirror).args(["-name", "*.lock", "-delete"]);
        git.run_command(&mut find, "clean")?;
        // `git init` is idempotent, and completes an interrupted initialization.
        let format = if repository.minimum_revision.as_str().len() == 64 { "sha256" } else { "sha1" };
        git.run(["init", "--quiet", "--bare", "--template=", "--object-format", format])?;
        Ok(git)
    }

    /// Fetches a branch and, optionally, the release tags.
    pub(super) fn fetch_branch(&self, branch: &Branch, tags: Option<&TagPattern>) -> Result<(), SourceError> {
        let mut refspecs = vec![format!("+{branch}:{HEAD_REF}")];
        refspecs.extend(tags.map(|tags| format!("+refs/tags/{tags}:{TAG_REF_PREFIX}{tags}")));
        self.fetch(&refspecs)
    }

    pub(super) fn fetch_commit(&self, revision: &Revision) -> Result<(), SourceError> {
        self.fetch(&[revision.to_string()])
    }

    /// Downloads the Git LFS objects of a commit. The mirror has no `HEAD`, so the source's `.lfsconfig` is not read.
    pub(super) fn fetch_lfs(&self, revision: &Revision) -> Result<(), SourceError> {
        if self.origin.is_local() {
            return Ok(());
        }
        if !self.succeeds(["lfs", "version"])? {
            return Err(SourceError::Refused("`repository.lfs` needs Git LFS: `apt-get install git-lfs`".to_owned()));
        }

        self.run(["config", "remote.origin.url", self.origin.as_str()])?;
        self.run(["lfs", "fetch", "origin", revision.as_str()]).map(drop)
    }

    /// Reads a Git LFS object as Git's user. A local origin is read directly, because `git lfs` would need to write
    /// there.
    pub(super) fn lfs_object(&self, oid: &str) -> Result<Subprocess, SourceError> {
        let mut path = if self.origin.is_local() { self.origin.as_str().into() } else { self.mirror.clone() };
        if path.join(".git").is_dir() {
            path.push(".git");
        }
        path.extend(["lfs/objects", &oid[..2], &oid[2..4], oid]);
        self.spawn_without_stdin(Command::new("cat").arg(path), "lfs")
    }

    fn fetch(&self, refspecs: &[String]) -> Result<(), SourceError> {
        let options = ["fetch", "--quiet", "--no-tags", "--no-write-fetch-head", "--prune", "--", self.origin.as_str()];
        self.run(options.into_iter().chain(refspecs.iter().map(String::as_str))).map(drop)
    }

    pub(super) fn head(&self) -> Result<Revision, SourceError> {
        self.rev_parse(&format!("{HEAD_REF}^{{commit}}"))
    }

    pub(super) fn tree(&self, commit: &Revision) -> Result<Revision, SourceError> {
        self.rev_parse(&format!("{commit}^{{tree}}"))
    }

    fn rev_parse(&self, name: &str) -> Result<Revision, SourceError> {
        let text = self.run(["rev-parse", "--verify", "--end-of-options", name])?;
        text.trim().parse().map_err(|_| SourceError::Refused(format!("git names no object for {name}")))
    }

    pub(super) fn has_commit(&self, commit: &Revision) -> Result<bool, SourceError> {
        self.succeeds(["cat-file", "-e", &format!("{commit}^{{commit}}")])
    }

    /// Whether `ancestor` is `descendant` or one of its ancestors. False if either is missing.
    pub(super) fn is_ancestor(&self, ancestor: &Revision, descendant: &Revision) -> Result<bool, SourceError> {
        Ok(self.has_commit(ancestor)?
            && self.has_commit(descendant)?
            && self.succeeds(["merge-base", "--is-ancestor", ancestor.as_str(), descendant.as_str()])?)
    }

    pub(super) fn blob_id_at(&self, commit: &Revision, path: &RelativePath) -> Result<Revision, SourceError> {
        let listing = self.run(["ls-tree", "--full-tree", commit.as_str(), "--", path.as_str()])?;
        let mut fields = listing.split_ascii_whitespace();
        let blob_id = matches!(fields.next(), Some("100644" | "100755")).then(|| fields.nth(1)).flatten();
        let missing = || {
            SourceError::Refused(format!(
                "commit {commit} has no recipe at {path}: commit and push it, or set `repository.recipe_path`"
            ))
        };
        blob_id.and_then(|id| id.parse().ok()).ok_or_else(missing)
    }

    /// Reads a blob, up to one byte more than the size limit of a recipe (the repository's build instructions).
    pub(super) fn read_blob(&self, id: &Revision) -> Result<Vec<u8>, SourceError> {
        let mut command = self.git_command(["cat-file", "blob", id.as_str()]);
        let child = self.spawn_without_stdin(&mut command, "cat-file")?;
        let mut bytes = Vec::new();
        let read = child.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes);
        read.map_err(SourceError::io("cannot read the recipe"))?;
        Ok(bytes)
    }

    /// The submodules of a commit, in the order of their paths.
    pub(super) fn gitlinks(&self, commit: &Revision) -> Result<Vec<(RelativePath, Revision)>, SourceError> {
        let mut gitlinks = Vec::new();
        self.for_each_entry(commit, |entry| {
            if entry.mode == SUBMODULE_MODE {
                gitlinks.push((entry.path, entry.id));
            }
            Ok(())
        })?;
        gitlinks.sort();
        Ok(gitlinks)
    }

    /// Visits every file, symlink and submodule of a commit.
    pub(super) fn for_each_entry(
        &self,
        commit: &Revision,
        mut visit: impl FnMut(Entry) -> Result<(), SourceError>,
    ) -> Result<(), SourceError> {
        let mut command = self.git_command(["ls-tree", "-r", "-z", "--full-tree", commit.as_str()]);
        let mut child = BufReader::new(self.spawn_without_stdin(&mut command, "ls-tree")?);
        loop {
            let mut line = Vec::new();
            let read = child.by_ref().take(MAX_OUTPUT_BYTES).read_until(0, &mut line);
            if read.map_err(SourceError::io("cannot list the source"))? == 0 {
                break;
            }
            let unsafe_name = || {
                let line = String::from_utf8_lossy(&line);
                let name = line.trim_end_matches('\0').split_once('\t').map_or("", |(_, name)| name);
                SourceError::Refused(format!("commit {commit} has a file whose name is not safe: {name:?}"))
            };
            visit(Entry::parse(&line).ok_or_else(unsafe_name)?)?;
        }
        self.check_exit(child.into_inner(), "ls-tree")
    }

    /// Returns the commit and name of the release tag with the highest version. A key in the file `signers` (the
    /// "release authority") must have signed the tag.
    pub(super) fn signed_release(&self, signers: &Path) -> Result<(Revision, String), SourceError> {
        let newest =
            self.run(["for-each-ref", "--sort=-version:refname", "--count=1", "--format=%(refname)", TAG_REF_PREFIX])?;
        let name = newest.trim();
        let tag = name.strip_prefix(TAG_REF_PREFIX).filter(|tag| !tag.is_empty());
        let tag = tag.ok_or_else(|| SourceError::Refused(format!("{} has no release tags", self.origin)))?;
        let rejection = |reason: &str| SourceError::Refused(format!("release {tag} of {} {reason}", self.origin));
        let text =
            self.run(["cat-file", "tag", name]).map_err(|_| rejection("is not signed by the release authority"))?;
        check_trusted(signers).map_err(SourceError::Refused)?;
        let keys =
            fs::read_to_string(signers).map_err(SourceError::io(format!("cannot read {}", signers.display())))?;
        let keys = Signers::parse(&keys)
            .map_err(|invalid| SourceError::Refused(format!("{}: {invalid}", signers.display())))?;
        if !keys.has_signed(&text) {
            return Err(rejection("is not signed by the release authority"));
        }
        // Reject a signed tag object that was pushed under another name.
        let header = text.split("\n\n").next().unwrap_or_default();
        if !header.lines().any(|line| line.strip_prefix("tag ") == Some(tag)) {
            return Err(rejection("was signed under another name"));
        }
        Ok((self.rev_parse(&format!("{name}^{{commit}}"))?, tag.to_owned()))
    }

    fn git_command<'b>(&self, arguments: impl IntoIterator<Item = &'b str>) -> Command {
        let mut command = Command::new("git");
        command.args(arguments);
        command
    }

    /// Streams the objects whose IDs are listed in `ids`, one per line.
    pub(super) fn stream_objects(&self, ids: File) -> Result<Subprocess, SourceError> {
        let mut command = self.git_command(["cat-file", "--batch"]);
        command.stdin(ids);
        self.spawn(&mut command, "cat-file")
    }

    fn spawn_without_stdin(&self, command: &mut Command, subcommand: &str) -> Result<Subprocess, SourceError> {
        self.spawn(command.stdin(Stdio::null()), subcommand)
    }

    fn spawn(&self, command: &mut Command, subcommand: &str) -> Result<Subprocess, SourceError> {
        let protocol = if self.origin.is_local() {
            "file"
        } else if self.origin.is_ssh() {
            "ssh"
        } else {
            "https"
        };
        command
            .env_clear()
            .envs(crate::system::command::proxy_variables())
            .env("PATH", "/usr/local/bin:/usr/bin:/bin")
            .env("HOME", "/nonexistent")
            .env("LC_ALL", "C")
            .env("GIT_DIR", &self.mirror)
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("GIT_CONFIG_GLOBAL", &self.config)
            .env("GIT_ATTR_NOSYSTEM", "1")
            .env("GIT_NO_REPLACE_OBJECTS", "1")
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("GIT_ASKPASS", "/bin/false")
            .env("GIT_ALLOW_PROTOCOL", protocol)
            .current_dir(&self.mirror);
        self.authenticate(command)?;
        if let Some(ssh) = &self.ssh {
            ssh.configure(command);
        }
        run_as(command, self.repository.user.ids());
        let file_bytes = Some(u64::from(self.repository.maximum_mebibytes) << 20);
        let limits = ChildLimits { file_bytes, ..ChildLimits::default() };
        Subprocess::start(command, limits, &self.deadline)
            .map_err(SourceError::io(format!("cannot run git {subcommand}")))
    }

    /// Passes the credentials in the environment, which only this user and root can read. They apply only to the
    /// origin's server.
    fn authenticate(&self, command: &mut Command) -> Result<(), SourceError> {
        let Some(file) = &self.repository.credentials_file else { return Ok(()) };
        let credentials = fs::read_to_string(file.as_path()).map_err(SourceError::io(format!("cannot read {file}")))?;
        let origin = self.repository.origin.as_str();
        let server = origin.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
        command.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", format!("http.{server}/.extraHeader"));
        let header = format!("Authorization: Basic {}", BASE64_STANDARD.encode(credentials.trim()));
        command.env("GIT_CONFIG_VALUE_0", header);
        Ok(())
    }

    fn run<'b>(&self, arguments: impl IntoIterator<Item = &'b str>) -> Result<String, SourceError> {
        let mut command = self.git_command(arguments);
        let subcommand = command.get_args().next().map(OsStr::to_string_lossy).unwrap_or_default().into_owned();
        self.run_command(&mut command, &subcommand)
    }

    fn run_command(&self, command: &mut Command, subcommand: &str) -> Result<String, SourceError> {
        let mut child = self.spawn_without_stdin(command, subcommand)?;
        let mut text = Vec::new();
        let read = child.by_ref().take(MAX_OUTPUT_BYTES).read_to_end(&mut text);
        read.map_err(SourceError::io(format!("git {subcommand} did not finish for {}", self.origin)))?;
        self.check_exit(child, subcommand)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    pub(super) fn check_exit(&self, child: Subprocess, subcommand: &str) -> Result<(), SourceError> {
        let (status, stderr) = child.finish().map_err(SourceError::io(format!("git {subcommand} did not finish")))?;
        if status.success() {
            return Ok(());
        }
        let stderr = if stderr.is_empty() { status.to_string() } else { stderr };
        Err(SourceError::Git { verb: subcommand.to_owned(), origin: self.origin.to_string(), complaint: stderr })
    }

    /// Runs a command whose exit status is its result.
    fn succeeds<'b>(&self, arguments: impl IntoIterator<Item = &'b str>) -> Result<bool, SourceError> {
        match self.run(arguments) {
            Ok(_) => Ok(true),
            Err(SourceError::Git { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// One line of `git ls-tree`.
pub(super) struct Entry {
    pub(super) mode: String,
    pub(super) id: Revision,
    pub(super) path: RelativePath,
}

impl Entry {
    fn parse(line: &[u8]) -> Option<Self> {
        let (fields, path) = std::str::from_utf8(line.strip_suffix(&[0])?).ok()?.split_once('\t')?;
        let mut fields = fields.split(' ');
        let (mode, id) = (fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?);
        let path: RelativePath = path.parse().ok()?;
        let is_safe = path.as_str() != "." && !path.as_str().split('/').any(|part| part.eq_ignore_ascii_case(".git"));
        is_safe.then_some(Self { mode, id, path })
    }
}

fn create_mirror_directory(mirror: &Path, owner: (u32, u32)) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(mirror) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    set_owner(mirror, owner)
}
