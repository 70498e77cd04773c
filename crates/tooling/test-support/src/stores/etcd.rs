//! An etcd cluster with default limits.

use super::Certificates;
use crate::process::{Process, free_address};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::net::SocketAddr;
use std::process::Command;
use tempfile::TempDir;

/// A member logs this once it has joined a cluster that has a leader.
const READY_MESSAGE: &str = "ready to serve client requests";

/// A running etcd cluster. Members are numbered from zero.
#[derive(Debug)]
pub struct Etcd {
    members: Vec<Member>,
    certificates: Option<Certificates>,
    /// Declared last, so that it is deleted after the members have exited.
    directory: TempDir,
}

#[derive(Debug)]
struct Member {
    client: SocketAddr,
    peer: SocketAddr,
    process: Option<Process>,
}

impl Etcd {
    /// Starts a cluster of `members` members without TLS, and waits until it is ready.
    pub fn start(members: usize) -> Result<Self> {
        Self::launch(members, false)
    }

    /// Like [`Self::start`], but clients must use TLS with a client certificate.
    pub fn start_with_tls(members: usize) -> Result<Self> {
        Self::launch(members, true)
    }

    fn launch(count: usize, tls: bool) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("etcd-").tempdir()?;
        let new_member = |_| Ok(Member { client: free_address()?, peer: free_address()?, process: None });
        let members = (0..count).map(new_member).collect::<Result<Vec<_>>>()?;
        let ips: Vec<_> = members.iter().map(|member| member.client.ip()).collect();
        let certificates = tls.then(|| Certificates::generate(directory.path(), &ips)).transpose()?;
        let mut etcd = Self { members, certificates, directory };
        (0..count).try_for_each(|index| etcd.spawn(index))?;
        (0..count).try_for_each(|index| etcd.process(index)?.wait_for_log(READY_MESSAGE))?;
        Ok(etcd)
    }

    /// The store URL, with all members.
    pub fn url(&self) -> String {
        self.url_for(&self.addresses(), "socialweb")
    }

    /// The URL of the store under `prefix`, at `addresses`, which may be some of the members or proxies for them.
    pub fn url_for(&self, addresses: &[SocketAddr], prefix: &str) -> String {
        let hosts = addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        match &self.certificates {
            None => format!("etcd://{hosts}/{prefix}"),
            Some(Certificates { ca, certificate, key }) => format!(
                "etcds://{hosts}/{prefix}?ca-file={}&cert-file={}&key-file={}",
                ca.display(),
                certificate.display(),
                key.display()
            ),
        }
    }

    /// The client address of each member.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.client).collect()
    }

    /// The certificates, if the cluster uses TLS.
    pub fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// Kills a member with SIGKILL.
    pub fn stop_member(&mut self, index: usize) {
        self.members[index].process = None;
    }

    /// Kills a member if it is running, starts it on its data, and waits until it is ready. That needs a quorum.
    pub fn restart_member(&mut self, index: usize) -> Result<()> {
        self.stop_member(index);
        self.spawn(index)?;
        self.process(index)?.wait_for_log(READY_MESSAGE)
    }

    /// Suspends a member with SIGSTOP. Its connections stay open.
    pub fn freeze_member(&mut self, index: usize) -> Result<()> {
        self.process(index)?.signal(Signal::STOP)
    }

    /// Resumes a frozen member.
    pub fn thaw_member(&mut self, index: usize) -> Result<()> {
        self.process(index)?.signal(Signal::CONT)
    }

    fn process(&mut self, index: usize) -> Result<&mut Process> {
        self.members[index].process.as_mut().context("the member is stopped")
    }

    fn spawn(&mut self, index: usize) -> Result<()> {
        let peers = self.members.iter().enumerate().map(|(index, member)| format!("m{index}=http://{}", member.peer));
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        let client_url = format!("{scheme}://{}", self.members[index].client);
        let peer_url = format!("http://{}", self.members[index].peer);
        let mut command = Command::new("etcd");
        command
            // `ETCD_*` and proxy variables would change the configuration.
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .current_dir(self.directory.path())
            .args(["--name", &format!("m{index}"), "--initial-cluster", &peers.collect::<Vec<_>>().join(",")])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--enable-grpc-gateway=false", "--pre-vote"]);
        if let Some(Certificates { ca, certificate, key }) = &self.certificates {
            command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(ca);
            command.arg("--cert-file").arg(certificate).arg("--key-file").arg(key);
        }
        let log = self.directory.path().join(format!("m{index}.log"));
        self.members[index].process = Some(Process::spawn(&mut command, &log, Signal::KILL)?);
        Ok(())
    }
}
