//! The nginx route driver. It writes one configuration fragment per route to a directory that nginx includes.
//!
//! Each fragment makes nginx hold open a marker file that describes the route's backend. The driver finds these files
//! in `/proc` to learn which configuration the workers really use. It tests each fragment before installing it, and
//! reloads nginx only after a change. Old workers finish their open connections.
//!
//! A `RouteEntry` names a route, the fixed address that its clients use (`stable`), and its current backend.
//! `preflight` is a dry run of `set`, and `withdraw` removes a route. `Error::Unsettled` tells the caller to retry.

mod fragment;
mod web;
mod workers;

use super::{Changed, Error, Route, RouteEntry, Serving};
use crate::system::command::{CancelToken, Deadline, lock_file};
use crate::system::helper;
use crate::util::atomic_file::replace_file;
use durable_files::remove_if_exists;
use fragment::Fragment;
pub use fragment::Kind;
use idunn_runtime::Name;
use os_linux::isolation::bind_mount_in_child;
use runtime::IoContext;
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use workers::Workers;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The error that nginx prints if its stream module is missing.
const NO_STREAM_MODULE: &str = "unknown directive \"stream\"";

/// The host's nginx setup.
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether to proxy TCP or HTTP.
    pub kind: Kind,
    /// The nginx executable.
    pub program: PathBuf,
    /// Its main configuration, which includes `<fragments>/*.conf` in its `stream` or `http` block.
    pub configuration: PathBuf,
    /// Its PID file.
    pub pid_file: PathBuf,
    /// A dedicated directory for the fragments.
    pub fragments: PathBuf,
    /// A dedicated directory for marker files and staged configuration.
    pub state: PathBuf,
    /// The file to which nginx logs route errors.
    pub error_log: PathBuf,
    /// The timeout for a configuration test and for a reload.
    pub timeout: Duration,
}

impl Options {
    /// Returns Debian's defaults, with the fragments in `/etc/nginx/idunn/stream` or `/etc/nginx/idunn/http`.
    pub fn debian(kind: Kind, state_dir: impl Into<PathBuf>) -> Self {
        Self {
            kind,
            program: "/usr/sbin/nginx".into(),
            configuration: "/etc/nginx/nginx.conf".into(),
            pid_file: "/run/nginx.pid".into(),
            fragments: Path::new("/etc/nginx/idunn").join(kind.block()),
            state: state_dir.into(),
            error_log: "/var/log/nginx/error.log".into(),
            timeout: Duration::from_secs(10),
        }
    }
}

/// The route driver for nginx.
#[derive(Debug)]
pub struct Nginx {
    options: Options,
    workers: Workers,
}

impl Nginx {
    /// Opens the driver, creating its directories if necessary.
    pub fn open(options: Options) -> Result<Self, Error> {
        // Unprivileged workers reopen their marker files when logs are rotated.
        for (path, mode) in [(&options.fragments, 0o755), (&options.state, 0o711)] {
            let created = fs::DirBuilder::new().recursive(true).mode(mode).create(path);
            created.with_context(|| format!("use the directory {}", path.display()))?;
        }
        let workers = Workers::new(options.pid_file.clone(), options.state.clone());
        Ok(Self { options, workers })
    }

    /// Serializes changes and tests across processes, so that each reload applies one change. Other users cannot open
    /// the directory, so they cannot hold the lock.
    fn lock(&self) -> Result<File, Error> {
        let state_dir = &self.options.state;
        let deadline = Deadline::new(2 * self.options.timeout, CancelToken::default());
        Ok(File::open(state_dir)
            .and_then(|file| lock_file(file, &deadline))
            .with_context(|| format!("lock {}", state_dir.display()))?)
    }

    fn fragment_path(&self, route: &Name) -> PathBuf {
        self.options.fragments.join(format!("{route}.conf"))
    }

    fn fragment(&self, route_entry: &RouteEntry, serving: &Serving) -> Fragment {
        Fragment::new(self.options.kind, route_entry, serving, &self.options.state, &self.options.error_log)
    }

    fn read_fragment(&self, route: &Name) -> Result<Option<String>, Error> {
        let path = self.fragment_path(route);
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => Ok(result.map(Some).with_context(|| format!("read {}", path.display()))?),
        }
    }

    /// Runs `nginx -t` with the route's fragment replaced or removed. A private mount namespace hides the change from
    /// the running nginx.
    fn test_configuration(&self, route: &Name, fragment: Option<&Fragment>) -> Result<(), Error> {
        let options = &self.options;
        let staged = options.state.join("staged");
        let action = || format!("test the nginx configuration in {}", staged.display());
        let stage = || -> io::Result<()> {
            match fs::remove_dir_all(&staged) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => fs::create_dir(&staged)?,
            }
            for entry in fs::read_dir(&options.fragments)? {
                let entry = entry?;
                fs::copy(entry.path(), staged.join(entry.file_name()))?;
            }
            let path = staged.join(format!("{route}.conf"));
            match fragment {
                Some(fragment) => fs::write(path, &fragment.text),
                None => remove_if_exists(&path),
            }
        };
        stage().with_context(action)?;
        // `nginx -t` recreates the marker, which proves that it read the fragment. Skip this check if the marker is in
        // use.
        let marker =
            fragment.filter(|fragment| !self.workers.may_use(&fragment.route_entry)).map(|fragment| &fragment.marker);
        marker.map_or(Ok(()), |marker| remove_if_exists(marker)).with_context(action)?;
        let (output, child_stderr) = io::pipe().with_context(action)?;
        let mut command = Command::new(&options.program);
        command.args(["-t", "-q", "-c"]).arg(&options.configuration).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(child_stderr);
        bind_mount_in_child(&mut command, &staged, &options.fragments).with_context(action)?;
        let program = options.program.display();
        let mut child = match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::Refused(format!("{program} is missing: `apt-get install nginx`")));
            }
            child => child.with_context(|| format!("run {program} with a mount namespace of its own"))?,
        };
        drop(command);
        let stderr = helper::read_message(output, options.timeout);
        if stderr.is_err() {
            let _ = child.kill();
        }
        let status = child.wait().with_context(action)?;
        let stderr = stderr.with_context(action)?;
        let fragment_was_read = marker.is_none_or(|marker| marker.exists());
        marker.map_or(Ok(()), |marker| remove_if_exists(marker)).with_context(action)?;
        fs::remove_dir_all(&staged).with_context(action)?;
        if !status.success() {
            let stderr = String::from_utf8_lossy(&stderr);
            let module_hint =
                if stderr.contains(NO_STREAM_MODULE) { "; run `apt-get install libnginx-mod-stream`" } else { "" };
            let stderr = stderr.trim();
            return Err(Error::Refused(format!(
                "nginx refuses the configuration with route {route}: {stderr}{module_hint}"
            )));
        }
        if fragment_was_read { Ok(()) } else { Err(Error::Refused(self.missing_include_message())) }
    }

    /// Builds the message that explains which `include` line to add.
    fn missing_include_message(&self) -> String {
        let Options { kind, configuration, fragments, .. } = &self.options;
        let (block, include) = (kind.block(), format!("include {}/*.conf;", fragments.display()));
        let text = fs::read_to_string(configuration).unwrap_or_default();
        let opens_block =
            |line: &str| line.trim().strip_prefix(block).is_some_and(|rest| rest.trim_start().starts_with('{'));
        let message = match text.lines().any(opens_block) {
            true => format!("add the line `{include}` to its block `{block}`"),
            false => format!("add the line `{block} {{ {include} }}` at its end"),
        };
        format!("{} does not include the routes: {message}", configuration.display())
    }

    /// Reloads nginx and waits until its workers have applied the change.
    fn reload(&self, route: &Name, desired: Option<&RouteEntry>) -> Result<(), Error> {
        self.workers.reload()?;
        let deadline = Instant::now() + self.options.timeout;
        let mut consecutive_matches = 0;
        // Require two observations, because an old worker changes its title shortly before it stops accepting
        // connections.
        while consecutive_matches < 2 {
            std::thread::sleep(POLL_INTERVAL);
            match self.observe(route) {
                Ok(current) if current.as_ref() == desired => consecutive_matches += 1,
                Err(error @ Error::System { .. }) => return Err(error),
                _ => consecutive_matches = 0,
            }
            if Instant::now() > deadline {
                let log = self.options.error_log.display();
                let message = format!("was not applied by nginx within {:?}; see {log}", self.options.timeout);
                return Err(Error::Unsettled(route.clone(), message));
            }
        }
        Ok(())
    }

    /// Removes the route's marker files, except `keep`.
    fn remove_markers(&self, route: &Name, keep: Option<&Path>) -> Result<(), Error> {
        let remove_markers = || -> io::Result<()> {
            for entry in fs::read_dir(&self.options.state)? {
                let path = entry?.path();
                if fragment::is_marker(&path, route) && Some(path.as_path()) != keep {
                    remove_if_exists(&path)?;
                }
            }
            Ok(())
        };
        Ok(remove_markers().with_context(|| format!("clean up {}", self.options.state.display()))?)
    }
}

impl Route for Nginx {
    fn preflight(&self, route_entry: &RouteEntry, serving: &Serving) -> Result<(), Error> {
        route_entry.validate()?;
        let _lock = self.lock()?;
        let RouteEntry { route, listen_address: stable, .. } = route_entry;
        if self.observe(route)?.is_none_or(|current| current.listen_address != *stable) {
            // `nginx -t` does not detect an address in use.
            TcpListener::bind(stable).map_err(|error| route_entry.bind_error(&error))?;
        }
        let public = serving.host.iter().flat_map(|host| &host.addresses).map(|address| ("public_url", *address));
        let redirects = web::redirect_addresses(serving).into_iter().map(|address| ("redirect_port", address));
        for (field, address) in public.chain(redirects) {
            if let Err(error) = TcpListener::bind(address)
                && !self.workers.listens_on(address.port())?
            {
                return Err(Error::Refused(format!("`route.{field}` cannot be served at {address}: {error}")));
            }
        }
        self.test_configuration(route, Some(&self.fragment(route_entry, serving)))?;
        // Fail now if nginx is down, before the deployment revokes the old process's write access.
        self.workers.require_master().map(drop)
    }

    fn reload_certificates(&self) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.workers.reload()
    }

    fn set(&self, route_entry: &RouteEntry, serving: &Serving) -> Result<Changed, Error> {
        route_entry.validate()?;
        let _lock = self.lock()?;
        let (route, fragment) = (&route_entry.route, self.fragment(route_entry, serving));
        let is_unchanged = self.read_fragment(route)?.as_ref() == Some(&fragment.text);
        if is_unchanged && self.observe(route)?.as_ref() == Some(route_entry) {
            return Ok(Changed::No);
        }
        self.workers.require_master()?;
        self.test_configuration(route, Some(&fragment))?;
        let path = self.fragment_path(route);
        let write = || -> io::Result<()> {
            replace_file(&fragment.marker, 0o644, fragment.marker_text.as_bytes())?;
            // The temporary file's name does not match nginx's `include` pattern.
            replace_file(&path, 0o644, fragment.text.as_bytes())
        };
        write().with_context(|| format!("write {}", path.display()))?;
        self.reload(route, Some(route_entry))?;
        self.remove_markers(route, Some(&fragment.marker))?;
        Ok(Changed::Yes)
    }

    fn withdraw(&self, route: &Name) -> Result<Changed, Error> {
        let _lock = self.lock()?;
        let has_fragment = self.read_fragment(route)?.is_some();
        let is_served = !matches!(self.observe(route), Ok(None));
        if is_served {
            self.test_configuration(route, None)?;
        }
        let path = self.fragment_path(route);
        remove_if_exists(&path).with_context(|| format!("remove {}", path.display()))?;
        if is_served {
            self.reload(route, None)?;
        }
        self.remove_markers(route, None)?;
        Ok(if has_fragment || is_served { Changed::Yes } else { Changed::No })
    }

    fn observe(&self, route: &Name) -> Result<Option<RouteEntry>, Error> {
        self.workers.route_entry(route)
    }

    /// The backend's own connections prove nothing, because an old worker may still be reading a client's request.
    fn is_left(&self, former: &RouteEntry) -> bool {
        self.workers.have_left(former).unwrap_or(false)
    }

    fn routes(&self) -> Result<Vec<Name>, Error> {
        let list = || -> io::Result<Vec<Name>> {
            let mut routes = Vec::new();
            for entry in fs::read_dir(&self.options.fragments)? {
                let name = entry?.file_name();
                routes.extend(name.to_str().and_then(|name| name.strip_suffix(".conf")?.parse::<Name>().ok()));
            }
            Ok(routes)
        };
        let mut routes = list().with_context(|| format!("list {}", self.options.fragments.display()))?;
        routes.extend(self.workers.routes()?);
        routes.sort();
        routes.dedup();
        Ok(routes)
    }
}
