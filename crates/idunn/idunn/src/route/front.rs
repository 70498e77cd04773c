//! The L4 driver: a small process of ours holds each stable endpoint and passes its connections on.
//!
//! No connection is refused while a front lives. One that comes while the instance does not listen waits for it; older
//! ones stay with the instance that they began with until they end or the drain is over. A front outlives the daemon,
//! which finds it again by its directory and speaks to it over a socket there.
//!
//! Datagrams are passed on as well. A client stays with its instance as a connection would, because no front is ever
//! reloaded: nginx would have every client of every route begin anew whenever one route changes.

mod connections;
mod datagrams;
mod passing;
mod process;

pub use process::{FRONT, hold};

use super::{Changed, Error, Membership, Route, Tried};
use crate::helper;
use connections::is_reached;
use idunn_runtime::{Digest, Name};
use process::{Answer, CONTROL, Endpoint, Question, Request};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// Bytes of an answer.
const MOST_ANSWER: u64 = 64 << 10;

/// File that names the route of a directory.
const NAME: &str = "route";

/// What one front allows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Limits {
    /// Connections at the same time; more wait in the kernel.
    pub most_connections: u32,
    /// Longest that a new connection waits for an instance that listens, before it is closed.
    pub wait: Duration,
    /// Longest that a connection stays with an instance to which the route no longer leads. It ends with the instance
    /// anyway, which has the time that its binding gives it, and that may be a day.
    pub drain: Duration,
    /// A client that sends datagrams, and says and hears nothing for so long, is forgotten, as by other hosts on its way.
    pub idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let [wait, drain, idle] = [30, 86_400, 120].map(Duration::from_secs);
        Self { most_connections: 4096, wait, drain, idle }
    }
}

/// What a front passes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Connections over TCP.
    Connections,
    /// Datagrams over UDP.
    Datagrams,
}

/// How endpoints are held.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the fronts, for this driver alone.
    pub state: PathBuf,
    /// Program that calls [`hold`] when its first argument is [`FRONT`].
    pub program: PathBuf,
    /// What is passed on.
    pub kind: Kind,
    /// What each front allows, from when it is started.
    pub limits: Limits,
    /// Longest that a front may take to start or to answer.
    pub timeout: Duration,
}

impl Options {
    /// The usual bounds.
    #[must_use]
    pub fn new(kind: Kind, state: impl Into<PathBuf>, program: impl Into<PathBuf>) -> Self {
        let timeout = Duration::from_secs(10);
        Self { state: state.into(), program: program.into(), kind, limits: Limits::default(), timeout }
    }
}

/// Routes whose endpoints are held by processes of ours.
#[derive(Debug)]
pub struct Fronts(Options);

impl Fronts {
    /// A driver for the fronts in the options' directory, which is made when there is none.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn open(options: Options) -> Result<Self, Error> {
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&options.state);
        made.tried(|| format!("use the directory of fronts {}", options.state.display()))?;
        Ok(Self(options))
    }

    /// Short, because the path of a socket may not be long.
    fn directory(&self, route: &Name) -> PathBuf {
        self.0.state.join(&Digest::of(route.as_str()).hex()[..16])
    }

    /// What a front answers; `None` when there is none.
    fn ask(&self, route: &Name, question: &Question) -> Result<Option<Answer>, Error> {
        let ask = || -> io::Result<Option<Answer>> {
            let mut stream = match UnixStream::connect(self.directory(route).join(CONTROL)) {
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                    return Ok(None);
                }
                result => result?,
            };
            stream.set_read_timeout(Some(self.0.timeout))?;
            stream.set_write_timeout(Some(self.0.timeout))?;
            let mut line = serde_json::to_vec(question)?;
            line.push(b'\n');
            stream.write_all(&line)?;
            line.clear();
            BufReader::new(stream.take(MOST_ANSWER)).read_until(b'\n', &mut line)?;
            Ok(Some(serde_json::from_slice(&line)?))
        };
        ask().tried(|| format!("ask the front of route {route}"))
    }

    fn start(&self, membership: &Membership) -> Result<(), Error> {
        let directory = self.directory(&membership.route);
        let prepare = || -> io::Result<()> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            fs::write(directory.join(NAME), membership.route.as_str())
        };
        prepare().tried(|| format!("use {}", directory.display()))?;
        let Options { kind, limits, .. } = self.0;
        let request = serde_json::to_vec(&Request { membership: membership.clone(), kind, limits });
        let message = request
            .map_err(io::Error::from)
            .and_then(|request| helper::run(&self.0.program, FRONT, directory.as_os_str(), &request, self.0.timeout));
        match message.tried(|| format!("start the front of route {}", membership.route))? {
            message if message.is_empty() => Ok(()),
            message => Err(Error::Refused(format!("route {} is not served: {message}", membership.route))),
        }
    }
}

impl Route for Fronts {
    fn preflight(&self, membership: &Membership) -> Result<(), Error> {
        membership.check()?;
        match self.observe(&membership.route)? {
            Some(current) if current.stable == membership.stable => Ok(()),
            _ => Endpoint::bind(self.0.kind, membership.stable).map(drop).map_err(|error| membership.taken(&error)),
        }
    }

    fn set(&self, membership: &Membership) -> Result<Changed, Error> {
        membership.check()?;
        match self.observe(&membership.route)? {
            Some(current) if current == *membership => return Ok(Changed::No),
            Some(current) if current.stable == membership.stable => {}
            Some(_) => {
                self.withdraw(&membership.route)?;
                self.start(membership)?;
            }
            None => self.start(membership)?,
        }
        // Also after a start, since another may have been quicker.
        match self.ask(&membership.route, &Question::Lead(membership.clone()))? {
            Some(Answer { membership: Some(now) }) if now == *membership => Ok(Changed::Yes),
            _ => Err(Error::Unsettled(membership.route.clone(), "has lost its front".to_owned())),
        }
    }

    fn withdraw(&self, route: &Name) -> Result<Changed, Error> {
        let ended = self.ask(route, &Question::Withdraw)?;
        let directory = self.directory(route);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).tried(|| format!("remove {}", directory.display()));
            }
            _ => {}
        }
        Ok(if ended.is_some() { Changed::Yes } else { Changed::No })
    }

    fn observe(&self, route: &Name) -> Result<Option<Membership>, Error> {
        Ok(self.ask(route, &Question::Observe)?.and_then(|answer| answer.membership))
    }

    /// Whoever is led there has a connection of ours for as long.
    fn is_left(&self, former: &Membership) -> bool {
        self.0.kind == Kind::Connections && !is_reached(former.backend).unwrap_or(true)
    }

    fn routes(&self) -> Result<Vec<Name>, Error> {
        let list = || -> io::Result<Vec<Name>> {
            let mut routes = Vec::new();
            for entry in fs::read_dir(&self.0.state)? {
                match fs::read_to_string(entry?.path().join(NAME)) {
                    Ok(name) => routes.extend(name.parse::<Name>().ok()),
                    // Without a name there was no front yet.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            routes.sort();
            Ok(routes)
        };
        list().tried(|| format!("list the fronts in {}", self.0.state.display()))
    }
}
