//! The nginx driver: one fragment of configuration for each route, in a directory that nginx's own configuration includes.
//!
//! Each fragment makes nginx hold a file open whose name and content tell the membership. So what the workers really use
//! is read from the kernel, not from the configuration. nginx is tested with a fragment before that is written, and
//! reloaded only when something is different; old workers finish the connections that they have.

mod fragment;
mod workers;

use super::{Changed, Error, Membership, Route, Tried, VirtualHost};
use crate::command::{Bounds, Cancel, hold};
use crate::helper;
use crate::replace::replace_file;
use fragment::Fragment;
pub use fragment::Kind;
use idunn_runtime::Name;
use os_linux::isolation::show_instead;
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use workers::Workers;

/// Between looks at the workers while they change over.
const PAUSE: Duration = Duration::from_millis(10);

/// How nginx says that its stream module is not there.
const NO_STREAMS: &str = "unknown directive \"stream\"";

/// How nginx is set up on this host.
#[derive(Clone, Debug)]
pub struct Options {
    /// What nginx does with connections.
    pub kind: Kind,
    /// The program.
    pub program: PathBuf,
    /// Its main configuration, which includes `<fragments>/*.conf` in its `stream` or `http` block.
    pub configuration: PathBuf,
    /// Where it says which process it is.
    pub pid_file: PathBuf,
    /// Directory of the fragments, for this driver alone.
    pub fragments: PathBuf,
    /// Directory for what this driver keeps beside them, for it alone.
    pub state: PathBuf,
    /// Where nginx writes the errors of routes.
    pub error_log: PathBuf,
    /// Longest that a test of the configuration, or the change-over of the workers, may take.
    pub timeout: Duration,
}

impl Options {
    /// As Debian's nginx is set up, with the fragments in `/etc/nginx/idunn/stream` or `/etc/nginx/idunn/http`.
    #[must_use]
    pub fn debian(kind: Kind, state: impl Into<PathBuf>) -> Self {
        Self {
            kind,
            program: "/usr/sbin/nginx".into(),
            configuration: "/etc/nginx/nginx.conf".into(),
            pid_file: "/run/nginx.pid".into(),
            fragments: Path::new("/etc/nginx/idunn").join(kind.block()),
            state: state.into(),
            error_log: "/var/log/nginx/error.log".into(),
            timeout: Duration::from_secs(10),
        }
    }
}

/// Routes that a running nginx serves.
#[derive(Debug)]
pub struct Nginx {
    options: Options,
    workers: Workers,
}

impl Nginx {
    /// A driver for the fragments in the options' directory, which is made when there is none.
    ///
    /// # Errors
    /// When the directories cannot be used.
    pub fn open(options: Options) -> Result<Self, Error> {
        // Workers, who are nobody, open their files there again when logs are rotated.
        for (path, mode) in [(&options.fragments, 0o755), (&options.state, 0o711)] {
            let made = fs::DirBuilder::new().recursive(true).mode(mode).create(path);
            made.tried(|| format!("use the directory {}", path.display()))?;
        }
        let workers = Workers::new(options.pid_file.clone(), options.state.clone());
        Ok(Self { options, workers })
    }

    /// Held while fragments change or are tried, so that each reload is for one change, also when an operator's program
    /// looks whether a route could be served. Nobody else can open the directory, and so keep it.
    fn changing(&self) -> Result<File, Error> {
        let state = &self.options.state;
        let bounds = Bounds::new(2 * self.options.timeout, Cancel::default());
        File::open(state).and_then(|file| hold(file, &bounds)).tried(|| format!("lock {}", state.display()))
    }

    fn path(&self, route: &Name) -> PathBuf {
        self.options.fragments.join(format!("{route}.conf"))
    }

    fn fragment(&self, membership: &Membership, host: Option<&VirtualHost>) -> Fragment {
        Fragment::new(self.options.kind, membership, host, &self.options.state, &self.options.error_log)
    }

    fn written(&self, route: &Name) -> Result<Option<String>, Error> {
        let path = self.path(route);
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some).tried(|| format!("read {}", path.display())),
        }
    }

    /// Has nginx read its whole configuration as it would be with this fragment, or without one. Nobody else sees it.
    fn test(&self, route: &Name, fragment: Option<&Fragment>) -> Result<(), Error> {
        let options = &self.options;
        let staged = options.state.join("staged");
        let failed = || format!("try the configuration of nginx in {}", staged.display());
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
                None => remove(&path),
            }
        };
        stage().tried(failed)?;
        // nginx makes this file if it reads the fragment, also when it only tests. One that is in use stays.
        let marker =
            fragment.filter(|fragment| !self.workers.hold(&fragment.membership)).map(|fragment| &fragment.marker);
        marker.map_or(Ok(()), |marker| remove(marker)).tried(failed)?;
        let (output, its_output) = io::pipe().tried(failed)?;
        let mut command = Command::new(&options.program);
        command.args(["-t", "-q", "-c"]).arg(&options.configuration).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(its_output);
        show_instead(&mut command, &staged, &options.fragments).tried(failed)?;
        let program = options.program.display();
        let mut child = match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::Refused(format!("{program} is missing: `apt-get install nginx`")));
            }
            child => child.tried(|| format!("run {program} with a mount namespace of its own"))?,
        };
        drop(command);
        let said = helper::read_message(output, options.timeout);
        if said.is_err() {
            let _ = child.kill();
        }
        let status = child.wait().tried(failed)?;
        let said = said.tried(failed)?;
        let read = marker.is_none_or(|marker| marker.exists());
        marker.map_or(Ok(()), |marker| remove(marker)).tried(failed)?;
        fs::remove_dir_all(&staged).tried(failed)?;
        if !status.success() {
            let said = String::from_utf8_lossy(&said);
            let module =
                if said.contains(NO_STREAMS) { "; `apt-get install libnginx-mod-stream` brings it" } else { "" };
            let said = said.trim();
            return Err(Error::Refused(format!("nginx refuses the configuration with route {route}: {said}{module}")));
        }
        if read { Ok(()) } else { Err(Error::Refused(self.missing_include())) }
    }

    /// The line that makes nginx read the fragments, and where it goes.
    fn missing_include(&self) -> String {
        let Options { kind, configuration, fragments, .. } = &self.options;
        let (block, include) = (kind.block(), format!("include {}/*.conf;", fragments.display()));
        let text = fs::read_to_string(configuration).unwrap_or_default();
        let begins =
            |line: &str| line.trim().strip_prefix(block).is_some_and(|rest| rest.trim_start().starts_with('{'));
        let what = match text.lines().any(begins) {
            true => format!("add the line `{include}` to its block `{block}`"),
            false => format!("add the line `{block} {{ {include} }}` at its end"),
        };
        format!("{} does not include the routes: {what}", configuration.display())
    }

    /// Reloads nginx and waits until its workers lead the route where they should.
    fn reload(&self, route: &Name, wanted: Option<&Membership>) -> Result<(), Error> {
        self.workers.reload()?;
        let deadline = Instant::now() + self.options.timeout;
        let mut seen = 0;
        // Twice, because a worker says that it stops a moment before it stops to take connections.
        while seen < 2 {
            std::thread::sleep(PAUSE);
            match self.observe(route) {
                Ok(now) if now.as_ref() == wanted => seen += 1,
                Err(error @ Error::System { .. }) => return Err(error),
                _ => seen = 0,
            }
            if Instant::now() > deadline {
                let log = self.options.error_log.display();
                let what = format!("is not adopted by nginx after {:?}; see {log}", self.options.timeout);
                return Err(Error::Unsettled(route.clone(), what));
            }
        }
        Ok(())
    }

    /// Removes the files of memberships that no worker will need again.
    fn tidy(&self, route: &Name, keep: Option<&Path>) -> Result<(), Error> {
        let tidy = || -> io::Result<()> {
            for entry in fs::read_dir(&self.options.state)? {
                let path = entry?.path();
                if fragment::is_marker(&path, route) && Some(path.as_path()) != keep {
                    remove(&path)?;
                }
            }
            Ok(())
        };
        tidy().tried(|| format!("tidy {}", self.options.state.display()))
    }
}

impl Route for Nginx {
    fn preflight(&self, membership: &Membership) -> Result<(), Error> {
        self.preflight_with(membership, None)
    }

    fn preflight_with(&self, membership: &Membership, host: Option<&VirtualHost>) -> Result<(), Error> {
        membership.check()?;
        let _changing = self.changing()?;
        let Membership { route, stable, .. } = membership;
        if self.observe(route)?.is_none_or(|current| current.stable != *stable) {
            // nginx's own test overlooks this.
            TcpListener::bind(stable).map_err(|error| membership.taken(&error))?;
        }
        for address in host.iter().flat_map(|host| &host.addresses) {
            if let Err(error) = TcpListener::bind(address)
                && !self.workers.listens_on(address.port())?
            {
                return Err(Error::Refused(format!("`route.public_url` cannot be served at {address}: {error}")));
            }
        }
        self.test(route, Some(&self.fragment(membership, host)))?;
        // Nobody gives up anything for a route that leads nowhere.
        self.workers.running().map(drop)
    }

    fn set(&self, membership: &Membership) -> Result<Changed, Error> {
        self.set_with(membership, None)
    }

    fn set_with(&self, membership: &Membership, host: Option<&VirtualHost>) -> Result<Changed, Error> {
        membership.check()?;
        let _changing = self.changing()?;
        let (route, fragment) = (&membership.route, self.fragment(membership, host));
        let same = self.written(route)?.as_ref() == Some(&fragment.text);
        if same && self.observe(route)?.as_ref() == Some(membership) {
            return Ok(Changed::No);
        }
        self.workers.running()?;
        self.test(route, Some(&fragment))?;
        let path = self.path(route);
        let write = || -> io::Result<()> {
            replace_file(&fragment.marker, 0o644, fragment.marker_text.as_bytes())?;
            // Until it is whole it has a name that nginx does not include.
            replace_file(&path, 0o644, fragment.text.as_bytes())
        };
        write().tried(|| format!("write {}", path.display()))?;
        self.reload(route, Some(membership))?;
        self.tidy(route, Some(&fragment.marker))?;
        Ok(Changed::Yes)
    }

    fn withdraw(&self, route: &Name) -> Result<Changed, Error> {
        let _changing = self.changing()?;
        let written = self.written(route)?.is_some();
        let served = !matches!(self.observe(route), Ok(None));
        if served {
            self.test(route, None)?;
        }
        let path = self.path(route);
        remove(&path).tried(|| format!("remove {}", path.display()))?;
        if served {
            self.reload(route, None)?;
        }
        self.tidy(route, None)?;
        Ok(if written || served { Changed::Yes } else { Changed::No })
    }

    fn observe(&self, route: &Name) -> Result<Option<Membership>, Error> {
        self.workers.membership(route)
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
        let mut routes = list().tried(|| format!("list {}", self.options.fragments.display()))?;
        routes.extend(self.workers.routes()?);
        routes.sort();
        routes.dedup();
        Ok(routes)
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
