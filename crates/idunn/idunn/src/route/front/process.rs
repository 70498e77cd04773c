//! The front itself: holds one endpoint, and is told over a socket where its connections go.

use super::datagrams::relay;
use super::passing::{Lead, pass};
use super::{Kind, Limits};
use crate::helper;
use crate::route::{Error, Membership, Tried};
use os_linux::isolation::{Fork, fork, give_up_privileges};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};

/// First argument of a program that is to be a front; the rest is for [`hold`].
pub const FRONT: &str = "hold-endpoint";

/// Name of the socket in a front's directory.
pub(super) const CONTROL: &str = "control";

/// Connections that the kernel keeps until they are accepted.
const BACKLOG: i32 = 4096;

/// User and group of a front once it listens: nobody.
const NOBODY: u32 = 65534;

/// Bytes of a question, and how long one may take to be asked: the daemon asks at once, or has died.
const MOST_QUESTION: u64 = 64 << 10;
const QUESTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Before the next try when the system has no more descriptors or memory.
const PAUSE: Duration = Duration::from_millis(50);

/// What a front begins with.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) membership: Membership,
    pub(super) kind: Kind,
    pub(super) limits: Limits,
}

/// What a front holds for as long as it lives.
pub(super) enum Endpoint {
    Connections(TcpListener),
    Datagrams(UdpSocket),
}

impl Endpoint {
    pub(super) fn bind(kind: Kind, stable: SocketAddr) -> io::Result<Self> {
        Ok(match kind {
            Kind::Connections => {
                let listener = TcpListener::bind(stable)?;
                rustix::net::listen(&listener, BACKLOG)?;
                Self::Connections(listener)
            }
            Kind::Datagrams => Self::Datagrams(UdpSocket::bind(stable)?),
        })
    }
}

/// What the daemon asks of a front, as one line of JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Question {
    Observe,
    Lead(Membership),
    Withdraw,
}

/// What a front answers: where it leads now.
#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) membership: Option<Membership>,
}

/// A front's whole life; `arguments` are those after [`FRONT`]. The process must have no other thread.
#[must_use]
pub fn hold(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [directory] => begin(Path::new(directory)),
        _ => Err(Error::Refused("this program is started by idunn only".to_owned())),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Whoever started this may have gone.
            let _ = writeln!(io::stdout(), "{}", runtime::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn begin(directory: &Path) -> Result<(), Error> {
    let request = helper::request().tried(|| "read what to serve".to_owned())?;
    let Request { membership, kind, limits } =
        serde_json::from_slice(&request).tried(|| "understand what to serve".to_owned())?;
    let lock = File::open(directory).tried(|| format!("open {}", directory.display()))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => return Ok(()), // There is a front already.
        result => result.tried(|| format!("lock {}", directory.display()))?,
    }
    let stable = membership.stable;
    let endpoint = Endpoint::bind(kind, stable).tried(|| format!("listen at {stable}"))?;
    let path = directory.join(CONTROL);
    let _ = fs::remove_file(&path); // Of a front that was killed.
    let control = UnixListener::bind(&path).tried(|| format!("listen at {}", path.display()))?;
    helper::detach().tried(|| "leave the daemon's session".to_owned())?;
    // Each connection takes two descriptors.
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })
        .tried(|| "have more files open".to_owned())?;
    match fork().tried(|| "make the front".to_owned())? {
        Fork::Parent(_) => Ok(()),
        Fork::Child => {
            give_up_privileges(NOBODY, NOBODY).tried(|| "become nobody".to_owned())?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.tried(|| "prepare the front".to_owned())?;
            let front = Front { endpoint, control, lock, limits };
            runtime.block_on(front.serve(membership)).tried(|| format!("serve {stable}"))
        }
    }
}

struct Front {
    endpoint: Endpoint,
    control: UnixListener,
    /// Held for as long as the endpoint is.
    lock: File,
    limits: Limits,
}

impl Front {
    async fn serve(self, membership: Membership) -> io::Result<()> {
        let Self { endpoint, control, lock, limits } = self;
        control.set_nonblocking(true)?;
        let control = tokio::net::UnixListener::from_std(control)?;
        helper::silence()?;

        let (lead, follow) = watch::channel(Lead::to(membership.backend));
        let mut membership = membership;
        let places = Arc::new(Semaphore::new(limits.most_connections as usize));
        let pass_on: Pin<Box<dyn Future<Output = Infallible>>> = match endpoint {
            Endpoint::Connections(listener) => {
                listener.set_nonblocking(true)?;
                let listener = tokio::net::TcpListener::from_std(listener)?;
                Box::pin(accept(listener, Arc::clone(&places), follow, limits))
            }
            Endpoint::Datagrams(socket) => {
                socket.set_nonblocking(true)?;
                Box::pin(relay(tokio::net::UdpSocket::from_std(socket)?, follow, limits))
            }
        };
        let obey = async {
            loop {
                let Ok((mut stream, _)) = control.accept().await else {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                };
                // Whoever asked may have died; then nothing was asked.
                match tokio::time::timeout(QUESTION_TIMEOUT, read(&mut stream)).await {
                    Ok(Ok(Question::Withdraw)) => return stream,
                    Ok(Ok(Question::Lead(next))) if next.stable == membership.stable => {
                        lead.send_replace(Lead::to(next.backend));
                        membership = next;
                    }
                    Ok(Ok(_)) => {}
                    _ => continue,
                }
                let _ = answer(&mut stream, Some(&membership)).await;
            }
        };
        let mut asked = tokio::select! {
            never = pass_on => match never {},
            stream = obey => stream,
        };
        // Everything that another front needs is free before the answer, the endpoint since a moment ago.
        drop((control, lock));
        let _ = answer(&mut asked, None).await;
        lead.send_replace(Lead::nowhere());
        let all = places.acquire_many(limits.most_connections);
        let _ = tokio::time::timeout(limits.drain, all).await;
        Ok(())
    }
}

/// Takes connections as long as there are places for them.
async fn accept(
    listener: tokio::net::TcpListener,
    places: Arc<Semaphore>,
    follow: watch::Receiver<Lead>,
    limits: Limits,
) -> Infallible {
    loop {
        let place = Arc::clone(&places).acquire_owned().await.expect("places are never closed");
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let follow = follow.clone();
        runtime::spawn(async move {
            pass(client, follow, limits).await;
            drop(place);
        });
    }
}

async fn read(stream: &mut UnixStream) -> io::Result<Question> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MOST_QUESTION)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

async fn answer(stream: &mut UnixStream, membership: Option<&Membership>) -> io::Result<()> {
    let mut line = serde_json::to_vec(&Answer { membership: membership.cloned() })?;
    line.push(b'\n');
    stream.write_all(&line).await
}
