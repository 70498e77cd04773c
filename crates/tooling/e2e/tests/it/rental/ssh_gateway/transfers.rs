//! Checks file transfers and port forwarding to the VM of `LC_SESSION=work`.

use super::{NAMED_SESSION, Ssh, finish};
use anyhow::{Context, Result, ensure};
use e2e::rental::DEV_TENANT_HANDLE as USER;
use e2e::until;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

const PAGE_REQUEST: &str = "GET /page HTTP/1.0\r\n\r\n";

/// Uploads a file with `scp`, and reads it back with `sftp`, `ssh -L` and `ssh -W`.
pub(super) fn check(ssh: &Ssh) -> Result<()> {
    let page: String = (0..20_000).map(|line| format!("{line:07}\n")).collect();
    let path = |name: &str| ssh.directory.join(name);
    fs::write(path("page"), &page)?;
    let remote = format!("{USER}@127.0.0.1");
    let transfer = |program: &str, arguments: &[&str]| {
        finish(ssh.command(program, NAMED_SESSION).args(arguments).stdin(Stdio::null()).spawn()?)?.ok()
    };
    // Before OpenSSH 9, scp uses SFTP only with -s.
    transfer("scp", &["-s", "page", &format!("{remote}:/tmp/page")])?;
    fs::write(path("batch"), "get /tmp/page copy\n")?;
    transfer("sftp", &["-b", "batch", &remote])?;
    ensure!(fs::read_to_string(path("copy"))? == page, "the file has changed");

    let flags = format!("{NAMED_SESSION} -L ./web.sock:localhost:8000");
    let serve = "busybox httpd -p 127.0.0.1:8000 -h /tmp; echo; cat";
    let mut session = ssh.spawn(&flags, USER, serve, Stdio::piped())?;
    session.stdout.as_mut().context("stdout is a pipe")?.read_exact(&mut [0])?;
    until("the forwarded socket", ssh.timeout, || Ok(path("web.sock").exists()))?;
    let (mut socket, mut response) = (UnixStream::connect(path("web.sock"))?, String::new());
    socket.set_read_timeout(Some(ssh.timeout))?;
    socket.write_all(PAGE_REQUEST.as_bytes())?;
    socket.read_to_string(&mut response)?;
    ensure!(response.ends_with(&page), "{response:.200}");
    // OpenSSH exits only after its forwarded connections have closed.
    drop(socket);
    finish(session)?.ok()?;

    // With -W, OpenSSH opens no session, so the destination names the VM.
    fs::write(path("request"), PAGE_REQUEST)?;
    let forward = |destination: &str| {
        let mut command = ssh.command("ssh", "-i key");
        finish(command.args(["-W", destination, &remote]).stdin(fs::File::open(path("request"))?).spawn()?)
    };
    let response = forward("ssh-work:8000")?.ok()?;
    ensure!(response.contains(page.trim()), "{response:.200}");
    forward("ssh-work:8001")?.expect_error("refused the connection to its port 8001")?;
    forward("other.test:80")?.expect_error("only a VM's own ports can be forwarded").map(drop)
}
