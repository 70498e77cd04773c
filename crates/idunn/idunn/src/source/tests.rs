//! Selection and copies, from real repositories.

use super::{Facts, SourceError, Sources};
use crate::binding::Repository;
use crate::command::{Bounds, Cancel};
use crate::release;
use idunn_runtime::Name;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// A repository of somebody, and mirrors of ours.
struct World {
    directory: TempDir,
    sources: Sources,
}

impl World {
    fn new() -> Self {
        let directory = test_support::tempdir();
        // Git runs as somebody else when the tests run as root.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let sources = Sources::open(&directory.path().join("mirrors")).unwrap();
        let world = Self { directory, sources };
        world.git("", &["init", "--quiet", "--initial-branch=main", "origin"]);
        world.commit("recipe.toml", "first");
        world
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn git(&self, below: &str, arguments: &[&str]) -> String {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "protocol.file.allow=always"]);
        command.args(arguments).current_dir(self.path(below)).stdin(Stdio::null());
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

    fn repository(&self, least: &str, more: &str) -> Repository {
        let origin = self.path("origin");
        let text = format!("origin = {origin:?}\nminimum_revision = {least:?}\nrecipe_path = \"recipe.toml\"\n{more}");
        toml::from_str(&text).unwrap()
    }

    fn select(&self, repository: &Repository) -> Result<(Facts, Vec<u8>), SourceError> {
        self.sources.select(&target(), repository, &bounds())
    }

    fn copy(&self, repository: &Repository, facts: &Facts) -> Result<PathBuf, SourceError> {
        let into = self.path("tree");
        release::remove(&into).unwrap();
        self.sources.materialize(&target(), repository, facts, &into, &bounds()).map(|()| into)
    }
}

fn target() -> Name {
    "lantern".parse().unwrap()
}

fn bounds() -> Bounds {
    Bounds::new(test_support::PATIENCE, Cancel::default())
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn the_branch_is_followed_from_the_minimum_revision_on() {
    let world = World::new();
    let first = world.git("origin", &["rev-parse", "HEAD"]);
    let repository = world.repository(&first, "");
    assert_eq!(world.select(&repository).unwrap().0.revision.as_str(), first);
    let second = world.commit("recipe.toml", "second");
    let (facts, recipe) = world.select(&repository).unwrap();
    assert_eq!((facts.revision.as_str(), recipe.as_slice()), (second.as_str(), &b"second"[..]));
    // A branch that was set back is no longer admitted.
    let later = world.repository(&second, "");
    world.git("origin", &["reset", "--quiet", "--hard", &first]);
    let error = world.select(&later).unwrap_err().to_string();
    assert!(error.contains("does not descend from the minimum revision"), "{error}");
}

#[test]
fn a_pinned_commit_must_be_on_the_admitted_branch() {
    let world = World::new();
    let first = world.git("origin", &["rev-parse", "HEAD"]);
    let pin = |revision: &str| {
        world.repository(&first, &format!("selection = \"pinned-object\"\npinned_revision = {revision:?}"))
    };
    world.commit("recipe.toml", "second");
    assert_eq!(world.select(&pin(&first)).unwrap().0.revision.as_str(), first);
    world.git("origin", &["checkout", "--quiet", "-b", "other"]);
    let aside = world.commit("recipe.toml", "aside");
    let error = world.select(&pin(&aside)).unwrap_err().to_string();
    assert!(error.contains("is not on refs/heads/main"), "{error}");
}

#[test]
fn only_signed_releases_are_selected_when_signatures_decide() {
    let world = World::new();
    let first = world.git("origin", &["rev-parse", "HEAD"]);
    for name in ["key", "stranger"] {
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "", "-f"]).arg(world.path(name));
        assert!(keygen.status().unwrap().success());
    }
    let signers = world.path("signers");
    fs::write(&signers, format!("releases@example.org {}", read(&world.path("key.pub")))).unwrap();
    let more = format!("selection = \"signed-release\"\nrelease_authority_store = {signers:?}");
    let repository = world.repository(&first, &more);
    let refused = |expected: &str| {
        let error = world.select(&repository).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    let tag = |name: &str, key: &str| {
        let key = format!("user.signingKey={}", world.path(key).display());
        world.git("origin", &["-c", "gpg.format=ssh", "-c", &key, "tag", "--sign", "--message", name, name]);
    };
    refused("has no release tags");
    tag("v1.9", "key");
    world.commit("recipe.toml", "second");
    assert_eq!(world.select(&repository).unwrap().0.release.as_deref(), Some("v1.9"));
    tag("v1.10-rc1", "key");
    assert_eq!(world.select(&repository).unwrap().0.release.as_deref(), Some("v1.10-rc1"));
    tag("v1.10", "key");
    let (facts, recipe) = world.select(&repository).unwrap();
    assert_eq!((facts.release.as_deref(), recipe.as_slice()), (Some("v1.10"), &b"second"[..]));
    // An old signature under a new name.
    world.git("origin", &["update-ref", "refs/tags/v2.0", "refs/tags/v1.9"]);
    refused("v2.0 of");
    world.git("origin", &["tag", "--delete", "v2.0"]);
    tag("v2.1", "stranger");
    refused("is not signed by the release authority");
    world.git("origin", &["tag", "--delete", "v2.1"]);
    world.git("origin", &["tag", "v3.0"]);
    refused("is not signed by the release authority");
    fs::write(&signers, "a namespaces=\"file\" ssh-ed25519 AAAA").unwrap();
    world.git("origin", &["tag", "--delete", "v3.0"]);
    refused("signers: line 1 is not");
    // Whoever can write there could sign releases.
    fs::set_permissions(&signers, fs::Permissions::from_mode(0o666)).unwrap();
    refused("others may write");
    fs::remove_file(&signers).unwrap();
    refused("signers cannot be used: No such file");
}

#[test]
fn the_tree_is_what_was_committed_to_the_byte() {
    let world = World::new();
    let origin = world.path("origin");
    fs::create_dir_all(origin.join("deep/er")).unwrap();
    fs::write(origin.join("deep/er/lines"), "$Id$ a\r\nb\n").unwrap();
    fs::write(origin.join(".gitattributes"), "* text=auto eol=crlf ident\nhidden export-ignore\n").unwrap();
    fs::write(origin.join("hidden"), "here").unwrap();
    fs::write(origin.join("run"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(origin.join("run"), fs::Permissions::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink("/etc", origin.join("link")).unwrap();
    let head = world.commit("empty", "");
    let repository = world.repository(&head, "");
    let (facts, _) = world.select(&repository).unwrap();
    let tree = world.copy(&repository, &facts).unwrap();
    let committed = world.git("origin", &["cat-file", "blob", "HEAD:deep/er/lines"]);
    assert_eq!(read(&tree.join("deep/er/lines")).trim(), committed);
    assert_eq!((read(&tree.join("hidden")).as_str(), read(&tree.join("empty")).as_str()), ("here", ""));
    assert_eq!(fs::read_link(tree.join("link")).unwrap(), Path::new("/etc"));
    assert_eq!(fs::metadata(tree.join("run")).unwrap().permissions().mode() & 0o111, 0o111);
    assert!(!tree.join(".git").exists());
}

#[test]
fn submodules_are_exactly_those_of_the_binding() {
    let world = World::new();
    world.git("", &["clone", "--quiet", "origin", "library"]);
    let library = world.path("library");
    world.git("origin", &["submodule", "--quiet", "add", &library.display().to_string(), "lib"]);
    let head = world.commit("recipe.toml", "with a library");
    let error = world.select(&world.repository(&head, "")).unwrap_err().to_string();
    assert!(error.contains("has the submodules [lib], not those"), "{error}");
    let repository = world.repository(&head, &format!("gitlinks.lib.origin = {library:?}"));
    let (facts, _) = world.select(&repository).unwrap();
    let tree = world.copy(&repository, &facts).unwrap();
    assert_eq!(read(&tree.join("lib/recipe.toml")), "first");
}

#[test]
fn what_is_too_large_or_gone_is_refused_with_its_reason() {
    let world = World::new();
    let head = world.commit("large", &"x".repeat(3 << 20));
    let repository = world.repository(&head, "maximum_mebibytes = 2");
    let (facts, _) = world.select(&repository).unwrap();
    let error = world.copy(&repository, &facts).unwrap_err().to_string();
    assert!(error.contains("larger than `repository.maximum_mebibytes`, at large"), "{error}");
    let missing = toml::from_str(&format!("origin = \"/nonexistent\"\nminimum_revision = {head:?}")).unwrap();
    let error = world.select(&missing).unwrap_err().to_string();
    assert!(error.contains("git fetch failed for /nonexistent"), "{error}");
    let elsewhere =
        toml::from_str(&format!("origin = {:?}\nminimum_revision = {head:?}", world.path("origin"))).unwrap();
    let error = world.select(&elsewhere).unwrap_err().to_string();
    assert!(error.contains("has no recipe at deployment/idunn/recipe.toml"), "{error}");
}

#[test]
fn locks_of_a_killed_git_do_not_stop_the_next() {
    let world = World::new();
    let first = world.git("origin", &["rev-parse", "HEAD"]);
    let repository = world.repository(&first, "");
    world.select(&repository).unwrap();
    let mirrors = fs::read_dir(world.path("mirrors")).unwrap().map(|entry| entry.unwrap().path());
    let mirror = mirrors.into_iter().find(|path| path.is_dir()).unwrap();
    fs::write(mirror.join("refs/idunn/head.lock"), "").unwrap();
    fs::write(mirror.join("packed-refs.lock"), "").unwrap();
    let second = world.commit("recipe.toml", "second");
    assert_eq!(world.select(&repository).unwrap().0.revision.as_str(), second);
}

#[test]
fn a_file_whose_name_is_not_safe_is_named() {
    let world = World::new();
    let head = world.commit("two\nlines", "");
    let error = world.select(&world.repository(&head, "")).unwrap_err().to_string();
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
    let world = World::new();
    for name in ["key", "host", "other"] {
        let status =
            Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(world.path(name)).status();
        assert!(status.unwrap().success());
    }
    let mut server = test_support::ProcessGuard::spawn(
        Command::new("/usr/bin/python3")
            .args(["-W", "ignore", "-c", SSH_SERVER])
            .current_dir(world.path(""))
            .stdout(Stdio::piped()),
    );
    let port = BufReader::new(server.child().stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let head = world.git("origin", &["rev-parse", "HEAD"]);
    fs::write(world.path("large"), "pixels").unwrap();
    let oid = idunn_runtime::Digest::of("pixels").hex();
    world.commit("logo", &format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 6\n"));
    let select = |key: &str, host: &str| {
        let (key, hosts) = (world.path(key), world.path("hosts"));
        fs::write(&hosts, format!("[127.0.0.1]:{port} {}", read(&world.path(host)))).unwrap();
        let mut repository = world.repository(
            &head,
            &format!("user = \"65534:65534\"\nssh_key_file = {key:?}\nssh_known_hosts_file = {hosts:?}"),
        );
        repository.origin = format!("ssh://git@127.0.0.1:{port}{}", repository.origin).parse().unwrap();
        repository.lfs = true;
        world
            .select(&repository)
            .and_then(|(facts, _)| world.copy(&repository, &facts))
            .map_err(|error| error.to_string())
    };
    assert_eq!(read(&select("key", "host.pub").unwrap().join("logo")), "pixels");
    assert!(select("other", "host.pub").unwrap_err().contains("Permission denied"));
    assert!(select("key", "other.pub").unwrap_err().contains("Host key verification failed"));
    assert!(
        fs::read_dir(world.path("mirrors"))
            .unwrap()
            .all(|entry| entry.unwrap().path().extension() != Some("key".as_ref()))
    );
}
