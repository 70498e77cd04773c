//! Determines which routes the nginx workers serve, from the marker files that they hold open.

use crate::route::{Error, IoContext, Membership};
use idunn_runtime::Name;
use os_linux::process::{Process, ProcessId, start_ticks};
use std::collections::HashMap;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

const MAX_MARKER_BYTES: u64 = 4096;

type Served = Arc<Vec<Membership>>;

/// Inspects the workers. Results are cached per process, because a worker's configuration never changes.
#[derive(Debug)]
pub(super) struct Workers {
    pid_file: PathBuf,
    state: PathBuf,
    cache: Mutex<HashMap<(u32, u64), Served>>,
}

impl Workers {
    pub(super) fn new(pid_file: PathBuf, state: PathBuf) -> Self {
        Self { pid_file, state, cache: Mutex::default() }
    }

    /// Finds the master process.
    fn master(&self) -> io::Result<Option<Process>> {
        let pid = match fs::read_to_string(&self.pid_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        // `nginx -t` can leave an empty PID file.
        let Ok(pid) = pid.trim().parse() else { return Ok(None) };
        let Some(start_ticks) = start_ticks(pid)? else { return Ok(None) };
        let Some(process) = Process::open(ProcessId { pid, start_ticks })? else { return Ok(None) };
        // Check the title after opening the pidfd, because the PID may have been reused after a crash.
        Ok(title(pid)?.starts_with("nginx: master process").then_some(process))
    }

    /// Returns the master process, or an error if nginx is not running.
    pub(super) fn running(&self) -> Result<Process, Error> {
        let found = self.master().context(|| "look for nginx".to_owned())?;
        // The error is retryable, because nginx may be restarting.
        let not_running = || {
            let file = self.pid_file.display();
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!("it is not running (no process matches {file}); run `systemctl start nginx`"),
            )
        };
        found.ok_or_else(not_running).context(|| "use nginx".to_owned())
    }

    /// Whether nginx has a TCP socket on this port, which a virtual host can then share.
    pub(super) fn listens_on(&self, port: u16) -> Result<bool, Error> {
        let pid = self.running()?.id().pid;
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).context(|| "list the sockets of nginx".to_owned())?;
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
        self.running()?.hang_up().context(|| "reload nginx".to_owned())
    }

    /// Returns the routes of each worker that accepts connections, or `None` while a worker is starting.
    fn serving(&self) -> io::Result<Option<Vec<Served>>> {
        let Some(master) = self.master()? else { return Ok(Some(Vec::new())) };
        let pid = master.id().pid;
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut serving, mut now) = (Vec::new(), HashMap::new());
        for pid in children.split_ascii_whitespace().filter_map(|pid| pid.parse::<u32>().ok()) {
            let Some(started) = start_ticks(pid)? else { continue };
            match title(pid)?.as_str() {
                "nginx: worker process" => {
                    let id = (pid, started);
                    let served = match cache.get(&id) {
                        Some(served) => Arc::clone(served),
                        None => Arc::new(self.served(pid)?),
                    };
                    now.insert(id, Arc::clone(&served));
                    serving.push(served);
                }
                // A newly forked child has not set its title yet.
                title if title.starts_with("nginx: master process") => return Ok(None),
                // Ignore exiting workers and cache processes.
                _ => {}
            }
        }
        *cache = now;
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
            // A descriptor that closes during the scan was a connection, not a marker.
            if !fs::read_link(&path).is_ok_and(|target| target.starts_with(&self.state)) {
                continue;
            }
            let mut text = String::new();
            fs::File::open(&path)?.take(MAX_MARKER_BYTES).read_to_string(&mut text)?;
            served.push(serde_json::from_str(text.lines().next().unwrap_or_default())?);
        }
        Ok(served)
    }

    /// Returns the route's backend. Fails if the workers disagree.
    pub(super) fn membership(&self, route: &Name) -> Result<Option<Membership>, Error> {
        let unsettled = || Error::Unsettled(route.clone(), "is being reloaded by nginx".to_owned());
        let serving = self.serving().context(|| "inspect the nginx workers".to_owned())?.ok_or_else(unsettled)?;
        let mut found = serving.iter().map(|served| served.iter().find(|membership| membership.route == *route));
        let first = found.next().flatten();
        if found.all(|other| other == first) { Ok(first.cloned()) } else { Err(unsettled()) }
    }

    /// Whether some worker may use this membership.
    pub(super) fn may_use(&self, membership: &Membership) -> bool {
        match self.serving() {
            Ok(Some(serving)) => serving.iter().any(|served| served.contains(membership)),
            // Assume so if the state is unknown.
            _ => true,
        }
    }

    /// Every route that some worker serves.
    pub(super) fn routes(&self) -> Result<Vec<Name>, Error> {
        let serving = self.serving().context(|| "inspect the nginx workers".to_owned())?.unwrap_or_default();
        Ok(serving.iter().flat_map(|served| served.iter().map(|membership| membership.route.clone())).collect())
    }
}

/// Returns the title of a process, or an empty string if it has exited.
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
