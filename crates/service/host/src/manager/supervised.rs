//! Runs a server under this program's own supervisor, and talks to that process through its control socket.

use super::{STOP_TIMEOUT, ServiceManager, ServiceSpec, Status};
use crate::error::{Error, Result};
use crate::layout::ServiceLayout;
use crate::supervisor::{self, Request, StartRequest};
use crate::{files, process};
use runtime::IoContext;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;
use supervision::{helper, output};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const LOG_TAIL_BYTES: usize = 8 << 10;
const LOG_TAIL_LINES: usize = 15;

pub(super) struct Supervised {
    layout: ServiceLayout,
}

impl Supervised {
    pub(super) fn new(layout: ServiceLayout) -> Self {
        Self { layout }
    }

    fn log_file(&self) -> PathBuf {
        self.layout.log_dir().join("server.log")
    }

    /// Returns `None` if no supervisor is running.
    fn call(&self, request: &Request) -> Result<Option<Status>> {
        let directory = self.layout.runtime_dir();
        let exchange = || -> io::Result<Status> {
            let directory = File::open(&directory)?;
            let mut stream = UnixStream::connect(supervisor::control_socket(&directory))?;
            stream.write_all(&serde_json::to_vec(request)?)?;
            stream.shutdown(std::net::Shutdown::Write)?;
            Ok(serde_json::from_slice(&helper::read_message(stream, REQUEST_TIMEOUT)?)?)
        };
        match exchange() {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => Ok(None),
            result => Ok(result.map(Some).path_context("reach the supervisor in", &directory)?),
        }
    }

    fn start_supervisor(&self, spec: &ServiceSpec) -> Result<()> {
        let runtime_dir = self.layout.runtime_dir();
        files::create_directory(&runtime_dir, 0o700)?;
        files::create_directory(&self.layout.log_dir(), 0o750)?;
        let request = StartRequest { spec: spec.clone(), runtime_dir, log_file: self.log_file() };
        let start = || {
            let (program, request) = (std::env::current_exe()?, serde_json::to_vec(&request)?);
            helper::run(&program, supervisor::SUBCOMMAND, supervisor::START.as_ref(), &request, REQUEST_TIMEOUT)
        };
        match start().context("start the supervisor")? {
            message if message.is_empty() => Ok(()),
            message => Err(Error::Refused(format!("the supervisor did not start: {message}"))),
        }
    }
}

impl ServiceManager for Supervised {
    // The supervisor stores no definition. It receives one with each restart.
    fn is_registered(&self, _spec: &ServiceSpec) -> Result<bool> {
        Ok(true)
    }

    fn register(&self, _spec: &ServiceSpec) -> Result<()> {
        Ok(())
    }

    fn unregister(&self) -> Result<()> {
        files::remove(&self.layout.runtime_dir()).map(drop)
    }

    fn restart(&self, spec: &ServiceSpec) -> Result<()> {
        match self.call(&Request::Restart(spec.clone()))? {
            Some(_) => Ok(()),
            None => self.start_supervisor(spec),
        }
    }

    fn stop(&self) -> Result<()> {
        let Some(pid) = self.status()?.supervisor_pid else { return Ok(()) };
        let terminate = || {
            let Some(supervisor) = process::open(pid)? else { return Ok(()) };
            supervisor.terminate()?;
            if supervisor.wait_ended(2 * STOP_TIMEOUT)? { Ok(()) } else { Err(io::Error::from(ErrorKind::TimedOut)) }
        };
        Ok(terminate().context(&format!("stop the supervisor, process {pid}"))?)
    }

    fn status(&self) -> Result<Status> {
        Ok(self.call(&Request::Status)?.unwrap_or(Status::STOPPED))
    }

    /// The supervisor is a subreaper, so the VMs of earlier servers remain its descendants.
    fn members(&self) -> Result<Vec<u32>> {
        let Some(supervisor) = self.status()?.supervisor_pid else { return Ok(Vec::new()) };
        let entries = fs::read_dir("/proc").context("list the processes")?.flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let parents: Vec<(u32, u32)> =
            pids.filter_map(|pid| Some((pid, process::status_field(pid, "PPid")?))).collect();
        let (mut members, mut next) = (vec![supervisor], 0);
        while let Some(&member) = members.get(next) {
            let children = parents.iter().filter(|(pid, parent)| *parent == member && *pid != supervisor);
            members.extend(children.map(|(pid, _)| *pid));
            next += 1;
        }
        Ok(members)
    }

    fn log_tail(&self) -> String {
        let bytes = output::tail(&self.log_file(), LOG_TAIL_BYTES).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}
