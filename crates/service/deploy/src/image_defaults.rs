//! The exposed ports and the volumes that an image declares.

use crate::Error;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Further declarations of an image are ignored.
const MAX_ITEMS: usize = 16;
const MAX_PATH_BYTES: usize = 1024;

/// The `EXPOSE` and `VOLUME` instructions of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ImageDefaults {
    /// The exposed TCP ports.
    pub ports: Vec<u16>,
    /// The directories in which the image keeps its data.
    pub volumes: Vec<String>,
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
        Self { ports, volumes: paths.take(MAX_ITEMS).collect() }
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
        Err(Error::Invalid(format!("the first deployment needs the port on which the container serves HTTP, {hint}")))
    }

    /// Warns about each declared volume that is below none of the persistent `mounts`.
    pub(crate) fn volume_warnings(&self, mounts: &[&str]) -> Vec<String> {
        let mut warnings = Vec::new();
        for path in self.volumes.iter().take(MAX_ITEMS).map(|path| path.trim_end_matches('/')) {
            let contains_path = |mount: &&str| {
                path.strip_prefix(mount.trim_end_matches('/'))
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            };
            if !mounts.iter().any(contains_path) {
                warnings.push(format!(
                    "the image keeps data in {path}, which is lost when the cluster sleeps or the Pod is replaced; \
                     pass --volume {path} to keep it"
                ));
            }
        }
        warnings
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
        assert!(port(json!({"80/tcp": {}, "443/tcp": {}})).unwrap_err().ends_with("exposed ports 80, 443"));
        assert!(port(Value::Null).unwrap_err().ends_with("such as 8080"));
        assert_eq!(defaults(Value::Null), ImageDefaults::default());
    }

    #[test]
    fn a_declared_volume_needs_a_mount_at_or_above_it() {
        let image = defaults(json!({"Volumes": {"/srv/data/": {}}}));
        for (mount, is_kept) in [("/srv/data", true), ("/srv", true), ("/srv/dat", false), ("/srv/data/a", false)] {
            assert_eq!(image.volume_warnings(&[mount]).is_empty(), is_kept, "{mount}");
        }
        assert!(image.volume_warnings(&[])[0].ends_with("pass --volume /srv/data to keep it"));
    }
}
