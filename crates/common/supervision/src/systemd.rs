//! A minimal D-Bus client for systemd.

use os_linux::process::Ended;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::io;
use std::time::Duration;
use zbus::{Connection, DynamicType, OwnedObjectPath, OwnedVariant, Variant, block_on, connection};

const BUS_NAME: &str = "org.freedesktop.systemd1";
const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
const PROPERTIES_INTERFACE: &str = "org.freedesktop.DBus.Properties";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// systemd rejected the request, so a retry would fail too.
    #[error("{0}")]
    Refused(String),
    /// The request or its response was lost. A retry may succeed.
    #[error("cannot {action}")]
    Bus {
        /// The operation that failed.
        action: String,
        /// The underlying error.
        source: io::Error,
    },
}

/// A client of the system's service manager. Its methods block, and must not be called in an async runtime.
///
/// It connects on first use, and reconnects after an I/O error.
#[derive(Debug)]
pub struct Bus {
    timeout: Duration,
    connection: Mutex<Option<Connection>>,
}

/// The state of a unit.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Such as `active`, `activating` or `failed`.
    pub active_state: String,
    /// The state that is specific to the unit's type, such as `running` or `auto-restart`.
    pub sub_state: String,
    /// Whether a job, such as a restart, is queued or running.
    pub has_job: bool,
    /// The unit's cgroup, relative to the root of the hierarchy.
    pub control_group: String,
    /// The PID of the main process, or 0 if there is none.
    pub main_pid: u32,
    /// Differs each time that a unit of this name is started.
    pub invocation_id: Vec<u8>,
    /// As in `waitid`: 1 exited, 2 killed, 3 dumped core. 0 while the process is running.
    exec_main_code: i32,
    exec_main_status: i32,
    /// When it stopped being active, in microseconds of the monotonic clock.
    inactive_since_micros: u64,
}

impl State {
    /// Returns how the main process ended, if that is known.
    pub fn exit_status(&self) -> Option<Ended> {
        match self.exec_main_code {
            1 => Some(Ended::Exited(self.exec_main_status)),
            2 | 3 => Some(Ended::Signalled(self.exec_main_status)),
            _ => None,
        }
    }

    /// Returns how long the unit has been deactivating.
    pub fn stopping_for(&self) -> Option<Duration> {
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).ok()?;
        (self.active_state == "deactivating")
            .then(|| now.saturating_sub(Duration::from_micros(self.inactive_since_micros)))
    }
}

impl Bus {
    /// Creates a client whose requests time out after `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, connection: Mutex::default() }
    }

    fn connection(&self) -> zbus::Result<Connection> {
        let mut connection = self.connection.lock();
        match &*connection {
            Some(connection) => Ok(connection.clone()),
            None => {
                let new = block_on(connection::Builder::system().method_timeout(self.timeout).build())?;
                Ok(connection.insert(new).clone())
            }
        }
    }

    fn call<B, R>(&self, path: &str, interface: &str, method: &str, body: &B) -> zbus::Result<R>
    where
        B: serde::Serialize + DynamicType,
        R: for<'d> zbus::wire::DynamicDeserialize<'d>,
    {
        let result = self
            .connection()
            .and_then(|connection| {
                block_on(connection.call_method(Some(BUS_NAME), path, Some(interface), method, body))
            })
            .and_then(|reply| reply.body().deserialize());
        if matches!(result, Err(zbus::Error::InputOutput(_))) {
            *self.connection.lock() = None;
        }
        result
    }

    fn call_manager<B, R>(&self, method: &str, body: &B) -> zbus::Result<R>
    where
        B: serde::Serialize + DynamicType,
        R: for<'d> zbus::wire::DynamicDeserialize<'d>,
    {
        self.call(MANAGER_PATH, MANAGER_INTERFACE, method, body)
    }

    /// The major version.
    pub fn version(&self) -> Result<u32, Error> {
        let version: zbus::Result<OwnedVariant> =
            self.call(MANAGER_PATH, PROPERTIES_INTERFACE, "Get", &(MANAGER_INTERFACE, "Version"));
        let version = version.map_err(|error| bus_error("ask systemd for its version".to_owned(), error))?;
        let text = String::try_from(version).unwrap_or_default();
        let digits: String =
            text.chars().skip_while(char::is_ascii_alphabetic).take_while(char::is_ascii_digit).collect();
        digits.parse().map_err(|_| Error::Refused(format!("systemd has the unknown version {text:?}")))
    }

    /// Starts a transient unit.
    pub fn start_transient(&self, unit: &str, properties: Vec<(&str, Variant<'_>)>) -> Result<(), Error> {
        let auxiliary_units: Vec<(&str, Vec<(&str, Variant<'_>)>)> = Vec::new();
        check_start_job(unit, self.call_manager("StartTransientUnit", &(unit, "fail", properties, auxiliary_units)))
    }

    /// Queues a job that starts a unit, unless it is running.
    pub fn start(&self, unit: &str) -> Result<(), Error> {
        check_start_job(unit, self.call_manager("StartUnit", &(unit, "replace")))
    }

    /// Queues a job that stops a unit if it is running, and then starts it.
    pub fn restart(&self, unit: &str) -> Result<(), Error> {
        check_start_job(unit, self.call_manager("RestartUnit", &(unit, "replace")))
    }

    /// Makes systemd read its unit files again.
    pub fn reload(&self) -> Result<(), Error> {
        self.call_manager("Reload", &()).map_err(|error| bus_error("reload systemd's unit files".to_owned(), error))
    }

    /// `None` when systemd has no such unit.
    pub fn state(&self, unit: &str) -> Result<Option<State>, Error> {
        let action = || format!("ask systemd for {unit}");
        let path: OwnedObjectPath = match self.call_manager("GetUnit", &unit) {
            Err(error) if is_no_such_unit(&error) => return Ok(None),
            result => result.map_err(|error| bus_error(action(), error))?,
        };
        // An empty interface name selects all interfaces.
        let properties: HashMap<String, OwnedVariant> =
            match self.call(path.as_str(), PROPERTIES_INTERFACE, "GetAll", &"") {
                Err(error) if is_no_such_unit(&error) => return Ok(None),
                result => result.map_err(|error| bus_error(action(), error))?,
            };
        let mut properties = Properties(properties);
        let mut active_state: String = properties.take("ActiveState");
        let has_job = properties.has_job();
        if active_state == "inactive" && has_job {
            // The start job is queued but has not run yet.
            "activating".clone_into(&mut active_state);
        }
        Ok(Some(State {
            active_state,
            sub_state: properties.take("SubState"),
            has_job,
            control_group: properties.take("ControlGroup"),
            main_pid: properties.take("MainPID"),
            invocation_id: properties.take("InvocationID"),
            exec_main_code: properties.take("ExecMainCode"),
            exec_main_status: properties.take("ExecMainStatus"),
            inactive_since_micros: properties.take("ActiveExitTimestampMonotonic"),
        }))
    }

    /// Queues a job that stops a unit.
    pub fn stop(&self, unit: &str) -> Result<(), Error> {
        let job: zbus::Result<OwnedObjectPath> = self.call_manager("StopUnit", &(unit, "replace"));
        ignore_no_such_unit(job.map(drop), || format!("stop {unit}"))
    }

    /// Sends SIGKILL to every process of a unit.
    pub fn kill(&self, unit: &str) -> Result<(), Error> {
        ignore_no_such_unit(self.call_manager("KillUnit", &(unit, "all", 9i32)), || format!("kill {unit}"))
    }

    /// Resets a failed unit, so that systemd unloads it.
    pub fn reset_failed(&self, unit: &str) -> Result<(), Error> {
        ignore_no_such_unit(self.call_manager("ResetFailedUnit", &unit), || format!("reset {unit}"))
    }

    /// Lists the loaded units that match `pattern`.
    pub fn units(&self, pattern: &str) -> Result<Vec<String>, Error> {
        type Unit = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);
        let no_states: [&str; 0] = [];
        let units: zbus::Result<Vec<Unit>> =
            self.call_manager("ListUnitsByPatterns", &(no_states.as_slice(), [pattern].as_slice()));
        let units = units.map_err(|error| bus_error("list the units of systemd".to_owned(), error))?;
        Ok(units.into_iter().map(|unit| unit.0).collect())
    }
}

/// A unit's properties. One that is missing or has an unexpected type reads as its default.
struct Properties(HashMap<String, OwnedVariant>);

impl Properties {
    /// Whether the unit has a pending job, that is, a nonzero job ID.
    fn has_job(&self) -> bool {
        match self.0.get("Job").map(|job| &**job) {
            Some(Variant::Structure(job)) => !matches!(job.fields().first(), Some(Variant::U32(0))),
            _ => false,
        }
    }

    fn take<T: TryFrom<OwnedVariant> + Default>(&mut self, name: &str) -> T {
        self.0.remove(name).and_then(|value| T::try_from(value).ok()).unwrap_or_default()
    }
}

fn check_start_job(unit: &str, job: zbus::Result<OwnedObjectPath>) -> Result<(), Error> {
    match job {
        Ok(_) => Ok(()),
        Err(zbus::Error::MethodError(name, text, _)) => {
            Err(Error::Refused(format!("systemd refuses {unit}: {}", text.unwrap_or_else(|| name.to_string()))))
        }
        Err(error) => Err(bus_error(format!("start {unit}"), error)),
    }
}

fn is_no_such_unit(error: &zbus::Error) -> bool {
    let unknown = ["org.freedesktop.systemd1.NoSuchUnit", "org.freedesktop.DBus.Error.UnknownObject"];
    matches!(error, zbus::Error::MethodError(name, _, _) if unknown.contains(&name.as_str()))
}

fn ignore_no_such_unit(result: zbus::Result<()>, action: impl FnOnce() -> String) -> Result<(), Error> {
    match result {
        Err(error) if !is_no_such_unit(&error) => Err(bus_error(action(), error)),
        _ => Ok(()),
    }
}

fn bus_error(action: String, error: zbus::Error) -> Error {
    Error::Bus { action, source: io::Error::other(error) }
}
