//! A gateway on loopback. Its accounts and rentals are in memory, and each connection to a "VM" starts OpenSSH's server.

use crate::{Accounts, GuestConnection, HostKey, Options, Vms};
use async_trait::async_trait;
use atproto::{AtIdentifier, Did};
use jiff::Timestamp;
use market::{ErrorKind, Result};
use parking_lot::Mutex;
use rental::{Phase, Rental, Request};
use runtime::{Shutdown, TaskSet};
use russh::client;
use russh::keys::{PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate};
use serde_json::json;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use test_support::{WAIT_TIMEOUT, eventually};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::watch;

/// The only account.
pub(super) const USER: &str = "alice.test";
pub(super) const DID: &str = "did:web:alice.test";
pub(super) const ACCOUNT_ID: &str = "0123456789abcdef";

pub(super) struct Fixture {
    pub(super) directory: tempfile::TempDir,
    pub(super) accounts: Arc<TestAccounts>,
    pub(super) vms: Arc<TestVms>,
    pub(super) address: SocketAddr,
    vault: vault::Embedded,
    options: Options,
    tasks: TaskSet,
}

impl Fixture {
    /// Starts a gateway whose account has registered the key file `user`.
    pub(super) async fn start(configure: impl FnOnce(&mut Options)) -> Self {
        let directory = test_support::tempdir();
        generate_key(directory.path(), "guest", "ed25519").await;
        let keys = vec![generate_key(directory.path(), "user", "ed25519").await].into();
        let mut options = Options::new("https://console.test");
        options.login_timeout = WAIT_TIMEOUT;
        configure(&mut options);
        let mut fixture = Self {
            accounts: Arc::new(TestAccounts { keys, ..TestAccounts::default() }),
            vms: Arc::new(TestVms { directory: directory.path().into(), ..TestVms::default() }),
            address: ([127, 0, 0, 1], 0).into(),
            vault: vault::Embedded::new(Arc::new(store::Memory::new(Default::default()))),
            tasks: TaskSet::new(Shutdown::new()),
            directory,
            options,
        };
        let host_key = fixture.restart().await;
        std::fs::write(fixture.directory.path().join("known_hosts"), format!("gateway {host_key}\n")).unwrap();
        fixture
    }

    /// Replaces the gateway with a new one on another port, and returns its host key.
    pub(super) async fn restart(&mut self) -> String {
        let previous = std::mem::replace(&mut self.tasks, TaskSet::new(Shutdown::new()));
        previous.shutdown().trigger();
        previous.join(WAIT_TIMEOUT).await.unwrap();
        let (listener, key) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), HostKey::load(&self.vault).await.unwrap());
        self.address = listener.local_addr().unwrap();
        let options = self.options.clone();
        crate::start(listener, key.clone(), self.accounts.clone(), self.vms.clone(), options, &mut self.tasks);
        key.public_key()
    }

    /// Prepares `ssh`, `scp` or `sftp` for this gateway, without a key.
    fn client_without_key(&self, program: &str) -> Command {
        let mut client = Command::new(program);
        client.args(["-F", "/dev/null", "-o", &format!("Port={}", self.address.port())]);
        let options = "BatchMode=yes IdentitiesOnly=yes IdentityAgent=none StrictHostKeyChecking=yes HostKeyAlias=gateway \
            UserKnownHostsFile=known_hosts GlobalKnownHostsFile=/dev/null";
        client.args(options.split(' ').flat_map(|option| ["-o", option]));
        client.current_dir(&self.directory).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        client.kill_on_drop(true);
        client
    }

    /// Prepares `scp` or `sftp` for this gateway, with the key `user`.
    pub(super) fn client(&self, program: &str) -> Command {
        let mut client = self.client_without_key(program);
        client.args(["-i", "user"]);
        client
    }

    /// Starts OpenSSH's client. `arguments` are separated by spaces. Without an `-i`, it uses the key `user`.
    pub(super) fn spawn(&self, arguments: &str, user: &str, command: &str) -> Child {
        let mut ssh = if arguments.contains("-i ") { self.client_without_key("ssh") } else { self.client("ssh") };
        ssh.args(["-l", user]).args(arguments.split_whitespace()).arg("127.0.0.1");
        ssh.args(Some(command).filter(|text| !text.is_empty())).spawn().unwrap()
    }

    pub(super) async fn run(&self, arguments: &str, command: &str) -> Outcome {
        outcome(self.spawn(arguments, USER, command)).await
    }

    /// Starts a session that runs until its input closes, and waits until its command runs.
    pub(super) async fn hold(&self, arguments: &str) -> Child {
        let mut ssh = self.spawn(arguments, USER, "echo started; cat");
        let mut line = String::new();
        bounded(BufReader::new(ssh.stdout.as_mut().unwrap()).read_line(&mut line)).await.unwrap();
        if line.trim() != "started" {
            panic!("{line:?}: {:?}", outcome(ssh).await);
        }
        ssh
    }

    /// Logs in with russh, which can send the requests that OpenSSH's client cannot.
    pub(super) async fn connect(&self) -> client::Handle<AnyHostKey> {
        log_in(TcpStream::connect(self.address).await.unwrap(), USER, &self.directory.path().join("user")).await
    }

    /// Waits until the rentals, oldest first, have these phases.
    pub(super) async fn wait_for_phases(&self, expected: &[Phase]) {
        eventually("the phases of the rentals", || async {
            let phases: Vec<_> = self.vms.rentals.borrow().iter().map(|rental| rental.phase).collect();
            if phases == expected { Ok(()) } else { Err(phases) }
        })
        .await;
    }
}

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Outcome {
    #[track_caller]
    pub(super) fn expect(&self, code: i32, stdout: &str, in_stderr: &str) {
        assert!(self.code == Some(code) && self.stdout == stdout && self.stderr.contains(in_stderr), "{self:?}");
    }
}

/// Closes the client's input, unless the caller has taken it, and waits for the client to exit.
pub(super) async fn outcome(mut ssh: Child) -> Outcome {
    drop(ssh.stdin.take());
    let output = bounded(ssh.wait_with_output()).await.unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Outcome { code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
}

pub(super) async fn bounded<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.unwrap()
}

pub(super) async fn generate_key(directory: &Path, name: &str, algorithm: &str) -> PublicKey {
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-N", "", "-f", name, "-t"]).args(algorithm.split(' ')).current_dir(directory);
    assert!(keygen.status().await.unwrap().success());
    crate::keys::parse(&std::fs::read_to_string(directory.join(format!("{name}.pub"))).unwrap()).unwrap()
}

#[derive(Default)]
pub(super) struct TestAccounts {
    pub(super) keys: Mutex<Vec<PublicKey>>,
    pub(super) refusal: Mutex<Option<market::Error>>,
    pub(super) lookups: AtomicUsize,
    pub(super) admission_checks: AtomicUsize,
}

#[async_trait]
impl Accounts for TestAccounts {
    async fn keys(&self, account: &AtIdentifier) -> Result<(Did, Vec<PublicKey>)> {
        self.lookups.fetch_add(1, Ordering::SeqCst);
        if ![USER, DID].contains(&account.to_string().as_str()) {
            return Err(ErrorKind::InvalidRequest.error(format!("{account} was not found")));
        }
        Ok((DID.parse().unwrap(), self.keys.lock().clone()))
    }

    async fn admit(&self, _: &Did) -> Result<()> {
        self.admission_checks.fetch_add(1, Ordering::SeqCst);
        self.refusal.lock().clone().map_or(Ok(()), Err)
    }

    async fn budget(&self, _: &Did) -> Result<Option<controller_runtime::CallBudget>> {
        Ok(None)
    }

    async fn logical_cluster(&self, _: &Did) -> Result<Option<String>> {
        Ok(Some(ACCOUNT_ID.to_owned()))
    }
}

#[derive(Default)]
pub(super) struct TestVms {
    directory: PathBuf,
    pub(super) rentals: watch::Sender<Vec<Rental>>,
    pub(super) requests: Mutex<Vec<Request>>,
    /// Whether new rentals stay in the phase `Starting`.
    pub(super) is_slow: AtomicBool,
}

impl TestVms {
    /// Changes a rental. Its ID is its index.
    pub(super) fn update(&self, id: &str, change: impl FnOnce(&mut Rental)) {
        self.rentals.send_modify(|rentals| change(&mut rentals[id.parse::<usize>().unwrap()]));
    }

    pub(super) fn expiry(&self, index: usize) -> Timestamp {
        self.rentals.borrow()[index].expires_at.unwrap()
    }
}

#[async_trait]
impl Vms for TestVms {
    async fn request(&self, owner: &Did, request: Request) -> Result<Rental> {
        request.validate()?;
        let mut requests = self.requests.lock();
        let now = Timestamp::now();
        let mut rental: Rental = test_support::from_value(json!({
            "id": requests.len().to_string(), "owner": owner, "name": request.name, "phase": "Starting", "cpus": 1,
            "memoryMib": 512, "diskMib": 1024, "createdAt": now, "expiresAt": request.expires_at, "steps": [],
            "addresses": [], "hostKeys": [], "labels": request.labels,
        }))
        .unwrap();
        let step = market_protocol::requester::Step::RfpSubmitted;
        rental.steps.push(market_protocol::requester::Transition { step, time: now });
        requests.push(request);
        self.rentals.send_modify(|rentals| rentals.push(rental.clone()));
        if !self.is_slow.load(Ordering::SeqCst) {
            self.update(&rental.id, |rental| rental.phase = Phase::Ready);
        }
        Ok(rental)
    }

    fn get(&self, owner: &Did, name: &str) -> Option<Rental> {
        self.rentals.borrow().iter().rfind(|rental| rental.owner == *owner && rental.name == name).cloned()
    }

    fn list(&self, owner: &Did) -> Vec<Rental> {
        self.rentals.borrow().iter().filter(|rental| rental.owner == *owner).cloned().collect()
    }

    async fn changed(&self, known: &Rental) -> Option<Rental> {
        let mut rentals = self.rentals.subscribe();
        let rentals = rentals.wait_for(|rentals| !rentals.contains(known)).await.ok()?;
        rentals.iter().find(|rental| rental.id == known.id).cloned()
    }

    async fn set_expiry(&self, id: &str, expires_at: Timestamp) -> Result<()> {
        self.update(id, |rental| rental.expires_at = Some(expires_at));
        Ok(())
    }

    async fn release(&self, id: &str) -> Result<()> {
        self.update(id, |rental| rental.phase = Phase::Ended);
        Ok(())
    }

    async fn connect(&self, _: &Rental) -> Result<Box<dyn GuestConnection>> {
        const SSHD: &str = "exec /usr/sbin/sshd -i -e -f /dev/null -h \"$PWD/guest\" -o StrictModes=no \
            -o LogLevel=ERROR -o PrintMotd=no -o PrintLastLog=no -o 'AcceptEnv=LC_*' -o \"SetEnv=HOME=$PWD\" \
            -o 'Subsystem=sftp internal-sftp' -o \"AuthorizedKeysFile=$PWD/guest.pub\"";
        // As root, sshd needs a directory in /run and records logins. A mount namespace keeps both off the host.
        let mut command = if std::fs::metadata("/proc/self").unwrap().uid() == 0 {
            let mounts = "for path in /run /var/log; do mount -t tmpfs -o mode=755 none $path; done; mkdir /run/sshd";
            let mut command = Command::new("unshare");
            command.args(["--mount", "sh", "-ec", &format!("{mounts}; {SSHD}")]);
            command
        } else {
            let mut command = Command::new("sh");
            command.args(["-c", SSHD]);
            command
        };
        command.current_dir(&self.directory).stdin(Stdio::piped()).stdout(Stdio::piped());
        // sshd exits when the connection closes.
        let mut sshd = command.spawn().unwrap();
        let stream = tokio::io::join(sshd.stdout.take().unwrap(), sshd.stdin.take().unwrap());
        let user = String::from_utf8(Command::new("id").arg("-un").output().await.unwrap().stdout).unwrap();
        Ok(Box::new(log_in(stream, user.trim(), &self.directory.join("guest")).await))
    }
}

async fn log_in(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    user: &str,
    key_file: &Path,
) -> client::Handle<AnyHostKey> {
    let mut connection = client::connect_stream(Arc::default(), stream, AnyHostKey).await.unwrap();
    let key = PrivateKeyWithHashAlg::new(Arc::new(russh::keys::load_secret_key(key_file, None).unwrap()), None);
    assert!(connection.authenticate_publickey(user, key).await.unwrap().success());
    connection
}

pub(super) struct AnyHostKey;

impl client::Handler for AnyHostKey {
    type Error = russh::Error;

    async fn check_server_key(&mut self, _: &PublicKeyOrCertificate) -> std::result::Result<bool, Self::Error> {
        Ok(true)
    }
}
