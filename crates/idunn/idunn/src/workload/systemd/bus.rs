//! A minimal D-Bus client for systemd.

use super::super::{Error, ProcessExit};
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use zbus::blocking::{Connection, connection};
use zbus::zvariant::{DynamicType, OwnedObjectPath, OwnedValue, Value};

const BUS_NAME: &str = "org.freedesktop.systemd1";
const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
const PROPERTIES_INTERFACE: &str = "org.freedesktop.DBus.Properties";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";

/// Connects on first use, and reconnects after an I/O error.
#[derive(Debug)]
pub(super) struct Bus {
    timeout: Duration,
    connection: Mutex<Option<Connection>>,
}

/// The state of a unit.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) active_state: String,
    pub(super) main_pid: u32,
    /// Differs each time that a unit of this name is started.
    pub(super) invocation_id: Vec<u8>,
    /// As in `waitid`: 1 exited, 2 killed, 3 dumped core. 0 while the process is running.
    exec_main_code: i32,
    exec_main_status: i32,
    /// When it stopped being active, in microseconds of the monotonic clock.
    inactive_since_micros: u64,
}

impl State {
    pub(super) fn exit_status(&self) -> ProcessExit {
        match self.exec_main_code {
            1 => ProcessExit::Code(self.exec_main_status),
            2 | 3 => ProcessExit::Signal(self.exec_main_status),
            _ => ProcessExit::Unknown,
        }
    }

    /// Returns how long the unit has been deactivating.
    pub(super) fn stopping_for(&self) -> Option<Duration> {
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).ok()?;
        (self.active_state == "deactivating")
            .then(|| now.saturating_sub(Duration::from_micros(self.inactive_since_micros)))
    }
}

impl Bus {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, connection: Mutex::default() }
    }

    fn connection(&self) -> zbus::Result<Connection> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        match &*connection {
            Some(connection) => Ok(connection.clone()),
            None => {
                let new = connection::Builder::system()?.method_timeout(self.timeout).build()?;
                Ok(connection.insert(new).clone())
            }
        }
    }

    fn call<B, R>(&self, path: &str, interface: &str, method: &str, body: &B) -> zbus::Result<R>
    where
        B: serde::Serialize + DynamicType,
        R: for<'d> zbus::zvariant::DynamicDeserialize<'d>,
    {
        let result = self
            .connection()
            .and_then(|connection| connection.call_method(Some(BUS_NAME), path, Some(interface), method, body))
            .and_then(|reply| reply.body().deserialize());
        if matches!(result, Err(zbus::Error::InputOutput(_))) {
            *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        result
    }

    fn call_manager<B, R>(&self, method: &str, body: &B) -> zbus::Result<R>
    where
        B: serde::Serialize + DynamicType,
        R: for<'d> zbus::zvariant::DynamicDeserialize<'d>,
    {
        self.call(MANAGER_PATH, MANAGER_INTERFACE, method, body)
    }

    /// The major version.
    pub(super) fn version(&self) -> Result<u32, Error> {
        let version: zbus::Result<OwnedValue> =
            self.call(MANAGER_PATH, PROPERTIES_INTERFACE, "Get", &(MANAGER_INTERFACE, "Version"));
        let version = version.map_err(|error| {
            Error::Refused(format!("systemd does not answer on this host ({error}); use the workload driver `process`"))
        })?;
        let text = String::try_from(version).unwrap_or_default();
        let digits: String =
            text.chars().skip_while(char::is_ascii_alphabetic).take_while(char::is_ascii_digit).collect();
        digits.parse().map_err(|_| Error::Refused(format!("systemd has the unknown version {text:?}")))
    }

    /// Starts a transient unit.
    pub(super) fn start(&self, unit: &str, properties: Vec<(&str, Value<'_>)>) -> Result<(), Error> {
        let auxiliary_units: Vec<(&str, Vec<(&str, Value<'_>)>)> = Vec::new();
        match self.call_manager("StartTransientUnit", &(unit, "fail", properties, auxiliary_units)) {
            Ok(OwnedObjectPath { .. }) => Ok(()),
            // systemd rejected the request, so a retry would fail too.
            Err(zbus::Error::MethodError(name, text, _)) => {
                Err(Error::Refused(format!("systemd refuses {unit}: {}", text.unwrap_or_else(|| name.to_string()))))
            }
            Err(error) => Err(bus_error(format!("start {unit}"), error)),
        }
    }

    /// `None` when systemd has no such unit.
    pub(super) fn state(&self, unit: &str) -> Result<Option<State>, Error> {
        let action = || format!("ask systemd for {unit}");
        let path: OwnedObjectPath = match self.call_manager("GetUnit", &unit) {
            Err(error) if is_no_such_unit(&error) => return Ok(None),
            result => result.map_err(|error| bus_error(action(), error))?,
        };
        // An empty interface name selects all interfaces.
        let properties: HashMap<String, OwnedValue> =
            match self.call(path.as_str(), PROPERTIES_INTERFACE, "GetAll", &"") {
                Err(error) if is_no_such_unit(&error) => return Ok(None),
                result => result.map_err(|error| bus_error(action(), error))?,
            };
        let mut properties = Properties(properties);
        let mut active_state: String = properties.take("ActiveState");
        if active_state == "inactive" && properties.has_job() {
            // The start job is queued but has not run yet.
            "activating".clone_into(&mut active_state);
        }
        Ok(Some(State {
            active_state,
            main_pid: properties.take("MainPID"),
            invocation_id: properties.take("InvocationID"),
            exec_main_code: properties.take("ExecMainCode"),
            exec_main_status: properties.take("ExecMainStatus"),
            inactive_since_micros: properties.take("ActiveExitTimestampMonotonic"),
        }))
    }

    pub(super) fn stop(&self, unit: &str) -> Result<(), Error> {
        let job: zbus::Result<OwnedObjectPath> = self.call_manager("StopUnit", &(unit, "replace"));
        ignore_no_such_unit(job.map(drop), || format!("stop {unit}"))
    }

    /// Sends SIGKILL to every process of a unit.
    pub(super) fn kill(&self, unit: &str) -> Result<(), Error> {
        ignore_no_such_unit(self.call_manager("KillUnit", &(unit, "all", 9i32)), || format!("kill {unit}"))
    }

    /// Resets a failed unit, so that systemd unloads it.
    pub(super) fn reset_failed(&self, unit: &str) -> Result<(), Error> {
        ignore_no_such_unit(self.call_manager("ResetFailedUnit", &unit), || format!("reset {unit}"))
    }

    /// Lists the loaded units that match `pattern`.
    pub(super) fn units(&self, pattern: &str) -> Result<Vec<String>, Error> {
        type Unit = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);
        let no_states: [&str; 0] = [];
        let units: zbus::Result<Vec<Unit>> =
            self.call_manager("ListUnitsByPatterns", &(no_states.as_slice(), [pattern].as_slice()));
        let units = units.map_err(|error| bus_error("list the units of systemd".to_owned(), error))?;
        Ok(units.into_iter().map(|unit| unit.0).collect())
    }
}

/// A unit's properties. One that is missing or has an unexpected type reads as its default.
struct Properties(HashMap<String, OwnedValue>);

impl Properties {
    /// Whether the unit has a pending job, that is, a nonzero job ID.
    fn has_job(&self) -> bool {
        match self.0.get("Job").map(|job| &**job) {
            Some(Value::Structure(job)) => !matches!(job.fields().first(), Some(Value::U32(0))),
            _ => false,
        }
    }

    fn take<T: TryFrom<OwnedValue> + Default>(&mut self, name: &str) -> T {
        self.0.remove(name).and_then(|value| T::try_from(value).ok()).unwrap_or_default()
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
    Error::System { action, source: io::Error::other(error) }
}
