//! The exposed ports, the volumes and the health check that an image declares.

use crate::Error;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Further declarations of an image are ignored.
const MAX_ITEMS: usize = 16;
const MAX_PATH_BYTES: usize = 1024;
const MAX_COMMAND_BYTES: usize = 4096;
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;
/// The ports of SQL Server, Oracle, MQTT, MySQL, NATS, PostgreSQL, AMQP, Redis, Cassandra, Kafka, memcached and MongoDB.
const DATABASE_PORTS: [u16; 12] = [1433, 1521, 1883, 3306, 4222, 5432, 5672, 6379, 9042, 9092, 11211, 27017];

/// Whether a database or a message broker usually has this port. None of them serves HTTP there.
pub fn is_database_port(port: u16) -> bool {
    DATABASE_PORTS.contains(&port)
}

/// A command that succeeds while a container is ready. The defaults are Docker's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthCheck {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The time between two checks of a container that has been ready. The default is 30.
    pub interval_seconds: Option<u32>,
    /// The time limit of one check. The default is 30.
    pub timeout_seconds: Option<u32>,
    /// The number of consecutive failures after which the container is not ready. The default is 3.
    pub retries: Option<u32>,
}

impl HealthCheck {
    /// Converts Docker's form, which starts with `CMD`, `CMD-SHELL` or `NONE`. The last one gives an empty command.
    pub fn of_test(test: &[String]) -> Self {
        let command = match test.split_first() {
            Some((form, words)) if form == "CMD" => words.to_vec(),
            Some((form, words)) if form == "CMD-SHELL" => vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")],
            _ => Vec::new(),
        };
        Self { command, ..Self::default() }
    }
}

/// The instructions of an image from which settings follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageDefaults {
    /// The exposed TCP ports.
    pub ports: Vec<u16>,
    /// The directories in which the image keeps its data.
    pub volumes: Vec<String>,
    /// The `HEALTHCHECK`.
    #[serde(rename = "healthCheck", skip_serializing_if = "Option::is_none")]
    pub health_check: Option<HealthCheck>,
    /// The first word of `CMD`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
}

/// The parts of an image's configuration document from which its [`ImageDefaults`] follow.
#[derive(Debug, Default, Deserialize)]
pub struct ImageDocument {
    config: Option<Config>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    healthcheck: Option<DeclaredCheck>,
    cmd: Option<Vec<String>>,
}

/// The times are in nanoseconds, and 0 selects a default.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DeclaredCheck {
    test: Option<Vec<String>>,
    interval: u64,
    timeout: u64,
    retries: u64,
}

impl DeclaredCheck {
    fn convert(self) -> Option<HealthCheck> {
        let positive = |number: u64| u32::try_from(number).ok().filter(|number| *number > 0);
        let check = HealthCheck {
            interval_seconds: positive(self.interval.div_ceil(NANOSECONDS_PER_SECOND)),
            timeout_seconds: positive(self.timeout.div_ceil(NANOSECONDS_PER_SECOND)),
            retries: positive(self.retries),
            ..HealthCheck::of_test(&self.test?)
        };
        (1..=MAX_COMMAND_BYTES).contains(&check.command.join(" ").len()).then_some(check)
    }
}

impl From<ImageDocument> for ImageDefaults {
    fn from(document: ImageDocument) -> Self {
        let config = document.config.unwrap_or_default();
        let tcp_port = |name: String| name.trim_end_matches("/tcp").parse::<u16>().ok().filter(|port| *port > 0);
        let mut ports: Vec<u16> =
            config.exposed_ports.unwrap_or_default().into_keys().filter_map(tcp_port).take(MAX_ITEMS).collect();
        ports.sort_unstable();
        ports.dedup();
        let paths = config.volumes.unwrap_or_default().into_keys().filter(|path| path.len() <= MAX_PATH_BYTES);
        let program = config.cmd.unwrap_or_default().into_iter().next().filter(|word| word.len() <= MAX_PATH_BYTES);
        let health_check = config.healthcheck.and_then(DeclaredCheck::convert);
        Self { ports, volumes: paths.take(MAX_ITEMS).collect(), health_check, program }
    }
}

impl ImageDefaults {
    /// Returns the port for a first deployment that names none.
    pub(crate) fn only_port(&self) -> Result<u32, Error> {
        let hint = match self.ports[..] {
            [port] if port > 0 => return Ok(port.into()),
            [] | [_] => "such as 8080".to_owned(),
            _ => {
                let ports: Vec<String> = self.ports.iter().take(MAX_ITEMS).map(u16::to_string).collect();
                format!("which is one of the exposed ports {}", ports.join(", "))
            }
        };
        Err(Error::Invalid(format!(
            "the first deployment needs the port on which the container serves HTTP, {hint}; a database or a worker needs no URL"
        ))
        .with_cli_hint(", so pass --no-url for it"))
    }

    /// Returns the port that an app without a URL opens with this `command`, which is empty for the image's own. A worker
    /// often has the image of a web app, so another command has a port only if it gives options to a database.
    pub(crate) fn port_of(&self, command: &[&str]) -> Option<u16> {
        let database_port = self.ports.iter().copied().find(|port| is_database_port(*port));
        let Some(program) = command.first() else {
            return if let [port] = self.ports[..] { Some(port) } else { database_port };
        };
        let is_own_program = program.starts_with('-') || self.program.as_deref() == Some(program);
        let may_change_port = command.iter().any(|word| word.contains("port") || word.eq_ignore_ascii_case("-p"));
        if is_own_program && !may_change_port { database_port } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn defaults(config: Value) -> ImageDefaults {
        serde_json::from_value::<ImageDocument>(json!({"config": config})).unwrap().into()
    }

    #[test]
    fn only_a_single_tcp_port_is_a_default() {
        let port = |ports: Value| defaults(json!({"ExposedPorts": ports})).only_port().map_err(|e| e.to_string());
        assert_eq!(port(json!({"3000/tcp": {}, "3000": {}, "53/udp": {}})), Ok(3000));
        assert!(port(json!({"80/tcp": {}, "443/tcp": {}})).unwrap_err().contains("exposed ports 80, 443"));
        assert!(port(Value::Null).unwrap_err().contains("such as 8080"));
        assert_eq!(defaults(Value::Null), ImageDefaults::default());
    }
}
