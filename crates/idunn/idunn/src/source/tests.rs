//! Tests of selecting and unpacking commits, with real repositories.
//!
//! `Repository` is part of the binding, the operator's configuration. It names the branch that may be deployed and the
//! oldest acceptable commit. `select` returns the chosen commit and the content of its `recipe.toml`, which these tests
//! use as a version marker.

use super::{SourceCommit, SourceError, Sources};
use crate::config::binding::Repository;
use crate::release;
use crate::system::command::{CancelToken, Deadline};
use idunn_runtime::Name;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// An origin repository and a mirror directory.
struct Fixture {
    directory: TempDir,
    sources: Sources,
}

impl Fixture {
    fn new() -> Self {
        let directory = test_support::tempdir();
        // When the tests run as root, Git runs as another user.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let sources = Sources::open(&directory.path().join("mirrors")).unwrap();
        let fixture = Self { directory, sources };
        fixture.git("", &["init", "--quiet", "--initial-branch=main", "origin"]);
        fixture.commit("recipe.toml", "first");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn git(&self, subdirectory: &str, arguments: &[&str]) -> String {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "protocol.file.allow=always"]);
        command.args(arguments).current_dir(self.path(subdirectory)).stdin(Stdio::null());
        command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn commit(&self, file: &str, content: &str) -> String {
        fs::write(self.path("origin").join(file), content).unwrap();
        self.git("origin", &["add", "--all"]);
        self.git("origin", &["commit", "--quiet", "--message", file]);
        self.git("origin", &["rev-parse", "HEAD"])
    }

    fn repository(&self, minimum: &str, extra: &str) -> Repository {
        let origin = self.path("origin");
        let text =
            format!("origin = {origin:?}\nminimum_revision = {minimum:?}\nrecipe_path = \"recipe.toml\"\n{extra}");
        toml::from_str(&text).unwrap()
    }

    fn select(&self, repository: &Repository) -> Result<(SourceCommit, Vec<u8>), SourceError> {
        self.sources.select(&target(), repository, &deadline())
    }

    fn selected_commit(&self, repository: &Repository) -> SourceCommit {
        let (commit, _recipe) = self.select(repository).unwrap();
        commit
    }

    fn unpack(&self, repository: &Repository, commit: &SourceCommit) -> Result<PathBuf, SourceError> {
        let destination = self.path("tree");
        release::remove(&destination).unwrap();
        self.sources.materialize(&target(), repository, commit, &destination, &deadline()).map(|()| destination)
    }
}

fn target() -> Name {
    "lantern".parse().unwrap()
}

fn deadline() -> Deadline {
    Deadline::new(test_support::WAIT_TIMEOUT, CancelToken::default())
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn selects_the_branch_head_if_it_descends_from_the_minimum() {
    let fixture = Fixture::new();
    let first = fixture.git("origin", &["rev-parse", "HEAD"]);
    let repository = fixture.repository(&first, "");
    assert_eq!(fixture.selected_commit(&repository).revision.as_str(), first);
    let second = fixture.commit("recipe.toml", "second");
    let (commit, recipe) = fixture.select(&repository).unwrap();
    assert_eq!((commit.revision.as_str(), recipe.as_slice()), (second.as_str(), &b"second"[..]));
    // A branch that was reset to before the minimum revision is rejected.
    let with_later_minimum = fixture.repository(&second, "");
    fixture.git("origin", &["reset", "--quiet", "--hard", &first]);
    let error = fixture.select(&with_later_minimum).unwrap_err().to_string();
    assert!(error.contains("does not descend from the minimum revision"), "{error}");
}

#[test]
fn a_pinned_commit_must_be_on_the_configured_branch() {
    let fixture = Fixture::new();
    let first = fixture.git("origin", &["rev-parse", "HEAD"]);
    let pinned_to = |revision: &str| {
        fixture.repository(&first, &format!("selection = \"pinned-object\"\npinned_revision = {revision:?}"))
    };
    fixture.commit("recipe.toml", "second");
    assert_eq!(fixture.selected_commit(&pinned_to(&first)).revision.as_str(), first);
    fixture.git("origin", &["checkout", "--quiet", "-b", "other"]);
    let off_branch = fixture.commit("recipe.toml", "aside");
    let error = fixture.select(&pinned_to(&off_branch)).unwrap_err().to_string();
    assert!(error.contains("is not on refs/heads/main"), "{error}");
}

#[test]
fn signed_release_requires_a_trusted_signature() {
    let fixture = Fixture::new();
    let first = fixture.git("origin", &["rev-parse", "HEAD"]);
    for name in ["key", "stranger"] {
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "", "-f"]).arg(fixture.path(name));
        assert!(keygen.status().unwrap().success());
    }
    let signers = fixture.path("signers");
    fs::write(&signers, format!("releases@example.org {}", read(&fixture.path("key.pub")))).unwrap();
    let extra = format!("selection = \"signed-release\"\nrelease_authority_store = {signers:?}");
    let repository = fixture.repository(&first, &extra);
    let assert_rejected = |expected: &str| {
        let error = fixture.select(&repository).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    let sign_tag = |name: &str, key: &str| {
        let key = format!("user.signingKey={}", fixture.path(key).display());
        fixture.git("origin", &["-c", "gpg.format=ssh", "-c", &key, "tag", "--sign", "--message", name, name]);
    };
    assert_rejected("has no release tags");
    sign_tag("v1.9", "key");
    fixture.commit("recipe.toml", "second");
    assert_eq!(fixture.selected_commit(&repository).release.as_deref(), Some("v1.9"));
    sign_tag("v1.10-rc1", "key");
    assert_eq!(fixture.selected_commit(&repository).release.as_deref(), Some("v1.10-rc1"));
    sign_tag("v1.10", "key");
    let (commit, recipe) = fixture.select(&repository).unwrap();
    assert_eq!((commit.release.as_deref(), recipe.as_slice()), (Some("v1.10"), &b"second"[..]));
    // An old signature under a new name.
    fixture.git("origin", &["update-ref", "refs/tags/v2.0", "refs/tags/v1.9"]);
    assert_rejected("v2.0 of");
    fixture.git("origin", &["tag", "--delete", "v2.0"]);
    sign_tag("v2.1", "stranger");
    assert_rejected("is not signed by the release authority");
    fixture.git("origin", &["tag", "--delete", "v2.1"]);
    fixture.git("origin", &["tag", "v3.0"]);
    assert_rejected("is not signed by the release authority");
    fs::write(&signers, "a namespaces=\"file\" ssh-ed25519 AAAA").unwrap();
    fixture.git("origin", &["tag", "--delete", "v3.0"]);
    assert_rejected("signers: line 1 is not");
    // A user who can write this file could add a signing key.
    fs::set_permissions(&signers, fs::Permissions::from_mode(0o666)).unwrap();
    assert_rejected("others may write");
    fs::remove_file(&signers).unwrap();
    assert_rejected("signers cannot be used: No such file");
}

#[test]
fn unpacks_the_exact_committed_content() {
    let fixture = Fixture::new();
    let origin = fixture.path("origin");
    fs::create_dir_all(origin.join("deep/er")).unwrap();
    fs::write(origin.join("deep/er/lines"), "$Id$ a\r\nb\n").unwrap();
    fs::write(origin.join(".gitattributes"), "* text=auto eol=crlf ident\nhidden export-ignore\n").unwrap();
    fs::write(origin.join("hidden"), "here").unwrap();
    fs::write(origin.join("run"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(origin.join("run"), fs::Permissions::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink("/etc", origin.join("link")).unwrap();
    let head = fixture.commit("empty", "");
    let repository = fixture.repository(&head, "");
    let (commit, _) = fixture.select(&repository).unwrap();
    let tree = fixture.unpack(&repository, &commit).unwrap();
    let committed = fixture.git("origin", &["cat-file", "blob", "HEAD:deep/er/lines"]);
    assert_eq!(read(&tree.join("deep/er/lines")).trim(), committed);
    assert_eq!((read(&tree.join("hidden")).as_str(), read(&tree.join("empty")).as_str()), ("here", ""));
    assert_eq!(fs::read_link(tree.join("link")).unwrap(), Path::new("/etc"));
    assert_eq!(fs::metadata(tree.join("run")).unwrap().permissions().mode() & 0o111, 0o111);
    assert!(!tree.join(".git").exists());
}

#[test]
fn submodules_must_match_the_binding() {
    let fixture = Fixture::new();
    fixture.git("", &["clone", "--quiet", "origin", "library"]);
    let library = fixture.path("library");
    fixture.git("origin", &["submodule", "--quiet", "add", &library.display().to_string(), "lib"]);
    let head = fixture.commit("recipe.toml", "with a library");
    let error = fixture.select(&fixture.repository(&head, "")).unwrap_err().to_string();
    assert!(error.contains("has the submodules [lib], not those"), "{error}");
    let repository = fixture.repository(&head, &format!("gitlinks.lib.origin = {library:?}"));
    let (commit, _) = fixture.select(&repository).unwrap();
    let tree = fixture.unpack(&repository, &commit).unwrap();
    assert_eq!(read(&tree.join("lib/recipe.toml")), "first");
}

#[test]
fn rejects_oversized_and_missing_sources() {
    let fixture = Fixture::new();
    let head = fixture.commit("large", &"x".repeat(3 << 20));
    let repository = fixture.repository(&head, "maximum_mebibytes = 2");
    let (commit, _) = fixture.select(&repository).unwrap();
    let error = fixture.unpack(&repository, &commit).unwrap_err().to_string();
    assert!(error.contains("larger than `repository.maximum_mebibytes`, at large"), "{error}");
    let missing = toml::from_str(&format!("origin = \"/nonexistent\"\nminimum_revision = {head:?}")).unwrap();
    let error = fixture.select(&missing).unwrap_err().to_string();
    assert!(error.contains("git fetch failed for /nonexistent"), "{error}");
    let without_recipe =
        toml::from_str(&format!("origin = {:?}\nminimum_revision = {head:?}", fixture.path("origin"))).unwrap();
    let error = fixture.select(&without_recipe).unwrap_err().to_string();
    assert!(error.contains("has no recipe at deployment/idunn/recipe.toml"), "{error}");
}

#[test]
fn removes_stale_git_locks() {
    let fixture = Fixture::new();
    let first = fixture.git("origin", &["rev-parse", "HEAD"]);
    let repository = fixture.repository(&first, "");
    fixture.select(&repository).unwrap();
    let mirrors = fs::read_dir(fixture.path("mirrors")).unwrap().map(|entry| entry.unwrap().path());
    let mirror = mirrors.into_iter().find(|path| path.is_dir()).unwrap();
    fs::write(mirror.join("refs/idunn/head.lock"), "").unwrap();
    fs::write(mirror.join("packed-refs.lock"), "").unwrap();
    let second = fixture.commit("recipe.toml", "second");
    assert_eq!(fixture.selected_commit(&repository).revision.as_str(), second);
}

#[test]
fn rejects_unsafe_file_names() {
    let fixture = Fixture::new();
    let head = fixture.commit("two\nlines", "");
    let error = fixture.select(&fixture.repository(&head, "")).unwrap_err().to_string();
    assert!(error.ends_with("has a file whose name is not safe: \"two\\nlines\""), "{error}");
}

/// An SSH server that accepts `key.pub`, runs the requested command, and prints its port. Its Git LFS server has
/// one object, the file `large`.
const SSH_SERVER: &str = "
import asyncio, asyncssh, http.server, json, subprocess, threading
class Lfs(http.server.SimpleHTTPRequestHandler):
    def do_POST(self):
        batch = json.loads(self.rfile.read(int(self.headers['Content-Length'])))
        batch['objects'][0].update(authenticated=True, actions={'download': {'href': url + '/large'}})
        self.send_response(200)
        self.send_header('Content-Type', 'application/vnd.git-lfs+json')
        self.end_headers()
        self.wfile.write(json.dumps(batch).encode())
lfs = http.server.HTTPServer(('127.0.0.1', 0), Lfs)
url = f'http://127.0.0.1:{lfs.server_port}'
threading.Thread(target=lfs.serve_forever, daemon=True).start()
async def run(session):
    if session.command.startswith('git-lfs-authenticate'):
        session.stdout.write(json.dumps({'href': url}).encode())
        return session.exit(0)
    child = subprocess.Popen(session.command, shell=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    await session.redirect(stdin=child.stdin, stdout=child.stdout)
    await session.stdout.drain()
    session.exit(child.wait())
async def main():
    server = await asyncssh.listen('127.0.0.1', 0, server_host_keys=['host'], authorized_client_keys='key.pub',
                                   process_factory=run, encoding=None, gss_host=None)
    print(server.sockets[0].getsockname()[1], flush=True)
    await asyncio.Future()
asyncio.run(main())
";

#[test]
fn an_ssh_origin_with_lfs_needs_an_authorized_key_and_a_known_host() {
    use std::io::{BufRead, BufReader};
    let fixture = Fixture::new();
    for name in ["key", "host", "other"] {
        let status =
            Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(fixture.path(name)).status();
        assert!(status.unwrap().success());
    }
    let mut server = test_support::ProcessGuard::spawn(
        Command::new("/usr/bin/python3")
            .args(["-W", "ignore", "-c", SSH_SERVER])
            .current_dir(fixture.path(""))
            .stdout(Stdio::piped()),
    );
    let port = BufReader::new(server.child().stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let head = fixture.git("origin", &["rev-parse", "HEAD"]);
    fs::write(fixture.path("large"), "pixels").unwrap();
    let oid = idunn_runtime::Digest::of("pixels").hex();
    fixture.commit("logo", &format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 6\n"));
    let select = |key: &str, host: &str| {
        let (key, hosts) = (fixture.path(key), fixture.path("hosts"));
        fs::write(&hosts, format!("[127.0.0.1]:{port} {}", read(&fixture.path(host)))).unwrap();
        let mut repository = fixture.repository(
            &head,
            &format!("user = \"65534:65534\"\nssh_key_file = {key:?}\nssh_known_hosts_file = {hosts:?}"),
        );
        repository.origin = format!("ssh://git@127.0.0.1:{port}{}", repository.origin).parse().unwrap();
        repository.lfs = true;
        fixture
            .select(&repository)
            .and_then(|(commit, _)| fixture.unpack(&repository, &commit))
            .map_err(|error| error.to_string())
    };
    assert_eq!(read(&select("key", "host.pub").unwrap().join("logo")), "pixels");
    assert!(select("other", "host.pub").unwrap_err().contains("Permission denied"));
    assert!(select("key", "other.pub").unwrap_err().contains("Host key verification failed"));
    assert!(
        fs::read_dir(fixture.path("mirrors"))
            .unwrap()
            .all(|entry| entry.unwrap().path().extension() != Some("key".as_ref()))
    );
}
