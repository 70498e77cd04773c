//! The processes of a running nginx, and by the files that they hold open, which routes they serve.

use crate::route::{Error, Membership, Tried};
use idunn_runtime::Name;
use os_linux::process::{Process, ProcessId, start_ticks};
use std::collections::HashMap;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// Bytes of the file that tells a membership.
const MOST_MARKER: u64 = 4096;

type Served = Arc<Vec<Membership>>;

/// What the workers serve, read once for each, because a worker never changes.
#[derive(Debug)]
pub(super) struct Workers {
    pid_file: PathBuf,
    state: PathBuf,
    known: Mutex<HashMap<(u32, u64), Served>>,
}

impl Workers {
    pub(super) fn new(pid_file: PathBuf, state: PathBuf) -> Self {
        Self { pid_file, state, known: Mutex::default() }
    }

    /// The process that reads the configuration and makes the workers.
    fn master(&self) -> io::Result<Option<Process>> {
        let pid = match fs::read_to_string(&self.pid_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        // nginx tests its configuration with an empty file.
        let Ok(pid) = pid.trim().parse() else { return Ok(None) };
        let Some(start_ticks) = start_ticks(pid)? else { return Ok(None) };
        let Some(process) = Process::open(ProcessId { pid, start_ticks })? else { return Ok(None) };
        // Looked at while the process is held: after a crash of nginx the id may be another's.
        Ok(title(pid)?.starts_with("nginx: master process").then_some(process))
    }

    /// The running nginx.
    pub(super) fn running(&self) -> Result<Process, Error> {
        let found = self.master().tried(|| "look for nginx".to_owned())?;
        // Not for ever: it may just be started anew.
        let gone = || {
            let file = self.pid_file.display();
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!("it does not run (no process of {file}); start it, as with `systemctl start nginx`"),
            )
        };
        found.ok_or_else(gone).tried(|| "use nginx".to_owned())
    }

    /// Whether nginx has a TCP socket on this port, which a virtual host can then share.
    pub(super) fn listens_on(&self, port: u16) -> Result<bool, Error> {
        let pid = self.running()?.id().pid;
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).tried(|| "list the sockets of nginx".to_owned())?;
        let open: Vec<PathBuf> = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
        // A host without IPv6 has no second table.
        let tables =
            ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
        let suffix = format!(":{port:04X}");
        Ok(tables.iter().flat_map(|table| table.lines()).any(|line| {
            let mut fields = line.split_ascii_whitespace();
            fields.nth(1).is_some_and(|local| local.ends_with(&suffix))
                && fields.nth(7).is_some_and(|inode| open.contains(&format!("socket:[{inode}]").into()))
        }))
    }

    pub(super) fn reload(&self) -> Result<(), Error> {
        self.running()?.hang_up().tried(|| "reload nginx".to_owned())
    }

    /// What each worker serves that takes new connections. `None` while one is being made.
    fn serving(&self) -> io::Result<Option<Vec<Served>>> {
        let Some(master) = self.master()? else { return Ok(Some(Vec::new())) };
        let pid = master.id().pid;
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut serving, mut now) = (Vec::new(), HashMap::new());
        for pid in children.split_ascii_whitespace().filter_map(|pid| pid.parse::<u32>().ok()) {
            let Some(started) = start_ticks(pid)? else { continue };
            match title(pid)?.as_str() {
                "nginx: worker process" => {
                    let id = (pid, started);
                    let served = match known.get(&id) {
                        Some(served) => Arc::clone(served),
                        None => Arc::new(self.served(pid)?),
                    };
                    now.insert(id, Arc::clone(&served));
                    serving.push(served);
                }
                // It has not yet said what it is.
                title if title.starts_with("nginx: master process") => return Ok(None),
                // Those that stop, and those that look after caches.
                _ => {}
            }
        }
        *known = now;
        Ok(Some(serving))
    }

    fn served(&self, pid: u32) -> io::Result<Vec<Membership>> {
        let mut served = Vec::new();
        let directory = format!("/proc/{pid}/fd");
        let entries = match fs::read_dir(&directory) {
            Err(error) if is_gone(&error) => return Ok(served),
            result => result?,
        };
        for entry in entries {
            let path = entry?.path();
            // A descriptor that is closed meanwhile is a connection's.
            if !fs::read_link(&path).is_ok_and(|target| target.starts_with(&self.state)) {
                continue;
            }
            let mut text = String::new();
            fs::File::open(&path)?.take(MOST_MARKER).read_to_string(&mut text)?;
            served.push(serde_json::from_str(text.lines().next().unwrap_or_default())?);
        }
        Ok(served)
    }

    /// Where the workers lead a route, if they agree.
    pub(super) fn membership(&self, route: &Name) -> Result<Option<Membership>, Error> {
        let unsettled = || Error::Unsettled(route.clone(), "is being taken over by new workers of nginx".to_owned());
        let serving = self.serving().tried(|| "look at the workers of nginx".to_owned())?.ok_or_else(unsettled)?;
        let mut found = serving.iter().map(|served| served.iter().find(|membership| membership.route == *route));
        let first = found.next().flatten();
        if found.all(|other| other == first) { Ok(first.cloned()) } else { Err(unsettled()) }
    }

    /// Whether some worker may use this membership.
    pub(super) fn hold(&self, membership: &Membership) -> bool {
        match self.serving() {
            Ok(Some(serving)) => serving.iter().any(|served| served.contains(membership)),
            // Nobody knows.
            _ => true,
        }
    }

    /// Every route that some worker serves.
    pub(super) fn routes(&self) -> Result<Vec<Name>, Error> {
        let serving = self.serving().tried(|| "look at the workers of nginx".to_owned())?.unwrap_or_default();
        Ok(serving.iter().flat_map(|served| served.iter().map(|membership| membership.route.clone())).collect())
    }
}

/// What a process calls itself; empty when it has ended.
fn title(pid: u32) -> io::Result<String> {
    match fs::read(format!("/proc/{pid}/cmdline")) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).trim_end_matches(['\0', ' ']).to_owned()),
        Err(error) if is_gone(&error) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}
