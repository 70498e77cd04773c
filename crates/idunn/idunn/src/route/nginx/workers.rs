//! Determines which routes the nginx workers serve, from the marker files that they hold open.
//!
//! Each route's configuration declares its marker file as an extra log, so workers that have loaded the configuration
//! keep it open. The file contains a `RouteEntry` as JSON: the route's name, listening address and backend.
//!
//! A route forwards one service's client-facing address to its current process, the backend.

use crate::route::{Error, RouteEntry};
use idunn_runtime::Name;
use os_linux::process::{Process, ProcessId, start_ticks};
use parking_lot::Mutex;
use runtime::IoContext;
use std::collections::HashMap;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

const MAX_MARKER_BYTES: u64 = 4096;

type WorkerRoutes = Arc<Vec<RouteEntry>>;

/// Inspects the workers. Results are cached per process, because a worker's configuration never changes.
#[derive(Debug)]
pub(super) struct Workers {
    pid_file: PathBuf,
    marker_dir: PathBuf,
    /// Keyed by PID and start time.
    cache: Mutex<HashMap<(u32, u64), WorkerRoutes>>,
}

impl Workers {
    pub(super) fn new(pid_file: PathBuf, marker_dir: PathBuf) -> Self {
        Self { pid_file, marker_dir, cache: Mutex::default() }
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
        Ok(process_title(pid)?.starts_with("nginx: master process").then_some(process))
    }

    /// Returns the master process, or an error if nginx is not running.
    pub(super) fn require_master(&self) -> Result<Process, Error> {
        let master = self.master().context("look for nginx")?;
        // The error is retryable, because nginx may be restarting.
        let not_running = || {
            let file = self.pid_file.display();
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!("it is not running (no process matches {file}); run `systemctl start nginx`"),
            )
        };
        Ok(master.ok_or_else(not_running).context("use nginx")?)
    }

    /// Whether nginx has a TCP socket on this port, which a virtual host can then share.
    pub(super) fn listens_on(&self, port: u16) -> Result<bool, Error> {
        let pid = self.require_master()?.id().pid;
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).context("list the sockets of nginx")?;
        let open_files: Vec<PathBuf> =
            descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
        // A host without IPv6 has no second table.
        let tables =
            ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
        let suffix = format!(":{port:04X}");
        Ok(tables.iter().flat_map(|table| table.lines()).any(|line| {
            // Column 1 is the local address, and column 9 is the socket's inode.
            let mut fields = line.split_ascii_whitespace();
            fields.nth(1).is_some_and(|local| local.ends_with(&suffix))
                && fields.nth(7).is_some_and(|inode| open_files.contains(&format!("socket:[{inode}]").into()))
        }))
    }

    pub(super) fn reload(&self) -> Result<(), Error> {
        Ok(self.require_master()?.hang_up().context("reload nginx")?)
    }

    /// Returns the routes of each worker that accepts connections, or `None` while a worker is starting.
    fn routes_by_worker(&self) -> io::Result<Option<Vec<WorkerRoutes>>> {
        let Some(master) = self.master()? else { return Ok(Some(Vec::new())) };
        let children = children_of(&master)?;
        let mut cache = self.cache.lock();
        let (mut workers, mut new_cache) = (Vec::new(), HashMap::new());
        for pid in children {
            let Some(started) = start_ticks(pid)? else { continue };
            match process_title(pid)?.as_str() {
                "nginx: worker process" => {
                    let id = (pid, started);
                    let routes = match cache.get(&id) {
                        Some(routes) => Arc::clone(routes),
                        None => Arc::new(self.read_markers(pid)?),
                    };
                    new_cache.insert(id, Arc::clone(&routes));
                    workers.push(routes);
                }
                // A newly forked child has not set its title yet.
                title if title.starts_with("nginx: master process") => return Ok(None),
                // Ignore exiting workers and cache processes.
                _ => {}
            }
        }
        *cache = new_cache;
        Ok(Some(workers))
    }

    fn read_markers(&self, pid: u32) -> io::Result<Vec<RouteEntry>> {
        let mut routes = Vec::new();
        let directory = format!("/proc/{pid}/fd");
        let entries = match fs::read_dir(&directory) {
            Err(error) if is_gone(&error) => return Ok(routes),
            result => result?,
        };
        for entry in entries {
            let path = entry?.path();
            // A descriptor that closes during the scan was a connection, not a marker.
            if !fs::read_link(&path).is_ok_and(|target| target.starts_with(&self.marker_dir)) {
                continue;
            }
            let mut text = String::new();
            fs::File::open(&path)?.take(MAX_MARKER_BYTES).read_to_string(&mut text)?;
            routes.push(serde_json::from_str(text.lines().next().unwrap_or_default())?);
        }
        Ok(routes)
    }

    /// Returns the route's backend. Fails if the workers disagree.
    pub(super) fn route_entry(&self, route: &Name) -> Result<Option<RouteEntry>, Error> {
        let unsettled = || Error::Unsettled(route.clone(), "is being reloaded by nginx".to_owned());
        let workers = self.routes_by_worker().context("inspect the nginx workers")?.ok_or_else(unsettled)?;
        let mut backends = workers.iter().map(|routes| routes.iter().find(|route_entry| route_entry.route == *route));
        let first = backends.next().flatten();
        if backends.all(|other| other == first) { Ok(first.cloned()) } else { Err(unsettled()) }
    }

    /// Whether some worker may be using this route entry.
    pub(super) fn may_use(&self, route_entry: &RouteEntry) -> bool {
        match self.routes_by_worker() {
            Ok(Some(workers)) => workers.iter().any(|routes| routes.contains(route_entry)),
            // Assume so if the state is unknown.
            _ => true,
        }
    }

    /// Whether all workers that loaded this route entry have exited. An old worker exits after its last connection.
    pub(super) fn have_left(&self, former: &RouteEntry) -> io::Result<bool> {
        // Workers can outlive a master that was killed.
        let Some(master) = self.master()? else { return Ok(false) };
        let children = children_of(&master)?;
        for pid in &children {
            if self.read_markers(*pid)?.contains(former) {
                return Ok(false);
            }
        }
        // The kernel can omit a child from the list while another one exits.
        Ok(children_of(&master)? == children)
    }

    /// Every route that some worker serves.
    pub(super) fn routes(&self) -> Result<Vec<Name>, Error> {
        let workers = self.routes_by_worker().context("inspect the nginx workers")?.unwrap_or_default();
        Ok(workers.iter().flat_map(|routes| routes.iter().map(|route_entry| route_entry.route.clone())).collect())
    }
}

fn children_of(master: &Process) -> io::Result<Vec<u32>> {
    let pid = master.id().pid;
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    Ok(children.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect())
}

/// Returns the title of a process, or an empty string if it has exited.
fn process_title(pid: u32) -> io::Result<String> {
    match fs::read(format!("/proc/{pid}/cmdline")) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).trim_end_matches(['\0', ' ']).to_owned()),
        Err(error) if is_gone(&error) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}
