//! The input of a deployment, and its validation.

use crate::project::Service;
use crate::{Error, HealthCheck, ImageDefaults, command, domains, urls};
use api::access::AccessMode;
use apimachinery::validation::dns1035_label;
use node_api::apps::MAX_NAMES;
use oci::{Architecture, DEFAULT_REGISTRY, Reference};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Leaves room for the suffixes of Pods and claims.
const MAX_NAME_BYTES: usize = 40;
const MAX_REPLICAS: u32 = 100;
pub(crate) const MAX_VARIABLES: usize = 256;
const MAX_VARIABLE_NAME_BYTES: usize = 253;
/// Linux accepts 128 KiB for a variable with its name.
const MAX_VALUE_BYTES: usize = 64 << 10;
const MAX_VOLUMES: usize = 8;
const MAX_PATH_BYTES: usize = 1024;
const MEMORY_MIB: RangeInclusive<u32> = 16..=1 << 20;
const CPU_MILLIS: RangeInclusive<u32> = 1..=256_000;
/// The server orders certificates for 16 hosts of an Ingress, one of which is in the cluster's subdomain.
const MAX_DOMAINS: usize = 15;

/// The settings of one run. Those that are omitted come from the release that serves.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Settings {
    /// The name of the Deployment, the Service and the Ingress.
    pub name: String,
    /// Whether the name only follows from the image. Such a run replaces no app that has another repository's image.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_name_inferred: bool,
    /// The image reference. It may be empty for an existing app.
    pub image: String,
    /// The name that an uploaded image had on its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_source: Option<String>,
    /// The port on which the container serves HTTP. The first run needs it, unless the image exposes exactly one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u32>,
    /// Environment variables.
    pub env: BTreeMap<String, String>,
    /// Environment variables whose values are stored in a Secret.
    pub secrets: BTreeMap<String, String>,
    /// Persistent volumes.
    pub volumes: Vec<Volume>,
    /// The number of Pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// The architecture of the nodes that run the Pods. At first, any node can run them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub architecture: Option<Architecture>,
    /// Host names to serve besides the one in the cluster's subdomain.
    pub domains: Vec<String>,
    /// The label of the app's URL, directly below the server's domain. An empty one releases the present label.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub short_name: Option<String>,
    /// Replaces the image's entrypoint and arguments. An empty list restores them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The variables, mount paths and domains to remove.
    pub unset: BTreeSet<String>,
    /// The memory that each Pod reserves, which is also its limit.
    #[serde(rename = "memoryMiB", skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
    /// The CPU time that each Pod reserves, in thousandths of a CPU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u32>,
    /// A Pod is ready while a GET request for this path succeeds. With an empty path, an open port suffices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// A Pod is ready while this command succeeds. With an empty command, an open port suffices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_check: Option<HealthCheck>,
    /// Whether the app has a URL. At first it has one, unless its port is that of a well-known database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_url: Option<bool>,
    /// The visitors that the app's URL admits in a public cluster. At first it is private, unless the app is the cluster's
    /// first one or has its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url_access: Option<AccessMode>,
    /// Replaces the entrypoint in one run of the new image before each deployment. An empty list removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release_command: Option<Vec<String>>,
    /// The apps of the cluster that must be ready before a Pod or a command starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub depends_on: Option<Vec<String>>,
    /// Variables that hold an address of an app of the cluster. Each value is `APP`, `APP/PATH` or `APP:host`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub url_variables: BTreeMap<String, String>,
    /// The declarations of the image, if the caller has read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_defaults: Option<ImageDefaults>,
    /// The time in which the release must work. The default is 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<u32>,
    /// The [`Release::author`](crate::Release::author). A gateway sets it from the caller.
    #[serde(skip)]
    pub author: Option<String>,
    /// Whether a user has made these settings in a [`Form`](crate::Form), which shows the newest release. The run then
    /// starts from that release even while it is pending, and replaces nothing that the user has not named.
    #[serde(skip)]
    pub(crate) is_from_form: bool,
    /// The secrets that such a run may replace with variables.
    #[serde(skip)]
    pub(crate) exposed_secrets: BTreeSet<String>,
    /// Whether the Pods return to the default reservation of memory, without a limit.
    #[serde(skip)]
    pub(crate) resets_memory: bool,
    /// The name of the project whose run has made these settings.
    #[serde(skip)]
    pub(crate) project: Option<String>,
    /// Whether it gets the cluster's subdomain although it has another name.
    #[serde(skip)]
    pub(crate) is_front: bool,
    /// Whether the run adds no volume of the image, and leaves arguments in a Pod template that has them.
    #[serde(skip)]
    pub(crate) is_literal: bool,
    /// The complete description of that project's service.
    #[serde(skip)]
    pub(crate) service: Option<Arc<Service>>,
}

/// A persistent volume and its mount point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The absolute path in the container.
    pub path: String,
    /// The capacity. Without one, a new volume starts with 1 GiB and grows, and an existing one stays as it is.
    #[serde(rename = "sizeMiB", default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u32>,
    /// Identifies a volume that the services of a project can share.
    #[serde(skip)]
    pub(crate) shared_name: Option<String>,
}

impl Volume {
    /// Describes a volume at `path`. A trailing slash is ignored.
    pub fn new(path: &str, size_mib: Option<u32>) -> Self {
        Self { path: path.to_owned(), size_mib, shared_name: None }
    }

    pub(crate) fn mount_path(&self) -> &str {
        self.path.trim_end_matches('/')
    }
}

/// Derives a name from the last path segment of an image reference. Returns `None` if that yields no valid name.
pub fn default_name(image: &str) -> Option<String> {
    let repository = image.split('@').next()?.rsplit('/').next()?.split(':').next()?;
    let replace =
        |character: char| if character.is_ascii_alphanumeric() { character.to_ascii_lowercase() } else { '-' };
    let name: String = repository.chars().map(replace).take(MAX_NAME_BYTES).collect();
    Some(name.trim_matches('-').to_owned()).filter(|name| check_name(name).is_ok())
}

/// Checks that `name` is valid for all objects of a deployment.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    require(name.len() <= MAX_NAME_BYTES && dns1035_label(name).is_empty(), || {
        format!(
            "the name must have 1 to {MAX_NAME_BYTES} lowercase letters, digits or hyphens, start with a letter, and \
             not end with a hyphen"
        )
    })
}

impl Settings {
    /// Converts pasted addresses among the domains to host names.
    pub fn normalize_domains(&mut self) {
        for domain in &mut self.domains {
            *domain = domains::normalize(domain);
        }
        // The name of a variable can contain a dot too, so the original spelling stays.
        let looks_like_domain = |item: &&String| item.contains("://") || !item.is_ascii();
        let domains: Vec<String> =
            self.unset.iter().filter(looks_like_domain).map(|item| domains::normalize(item)).collect();
        self.unset.extend(domains);
    }

    /// Makes the checks that need no cluster. No error contains the value of a variable.
    pub fn validate(&self) -> Result<(), Error> {
        // Each of the two can be derived from the other. An invalid image yields an empty name.
        if !self.name.is_empty() {
            check_name(&self.name)?;
        }
        let keeps_image = self.image.is_empty() && !self.name.is_empty();
        require(keeps_image || Reference::parse(&self.image, DEFAULT_REGISTRY).is_ok(), || {
            "the image must be a reference such as nginx:1.27 or ghcr.io/team/app:1".to_owned()
        })?;
        check_name(&self.name)?;
        require(self.image_source.iter().all(|source| Reference::parse(source, DEFAULT_REGISTRY).is_ok()), || {
            "the source of the image must be a reference such as shop/web:1".to_owned()
        })?;
        require(self.port.is_none_or(|port| (1..=65_535).contains(&port)), || {
            "the port must be from 1 to 65535".to_owned()
        })?;
        require(self.replicas.is_none_or(|replicas| (1..=MAX_REPLICAS).contains(&replicas)), || {
            format!("replicas must be from 1 to {MAX_REPLICAS}")
        })?;
        require(self.command.iter().flatten().all(|word| !word.contains('\0')), || {
            "the command must not contain a NUL character".to_owned()
        })?;
        if let Some(label) = self.short_name.as_deref().filter(|label| !label.is_empty()) {
            api::short_names::check_label(label).map_err(|rule| Error::Invalid(rule.to_owned()))?;
        }
        crate::releases::check_timeout(self.timeout_seconds)?;
        self.validate_container()?;
        self.validate_variables()?;
        self.validate_volumes()?;
        self.validate_dependencies()?;
        check_domains(&self.domains)?;
        let variables = self.env.keys().chain(self.secrets.keys()).chain(self.url_variables.keys()).map(String::as_str);
        let paths = self.volumes.iter().map(Volume::mount_path);
        let mut given = variables.chain(paths).chain(self.domains.iter().map(String::as_str));
        match given.find(|item| self.is_unset(item)) {
            Some(item) => Err(Error::Invalid(format!("cannot both set and unset {item:?}"))),
            None => Ok(()),
        }
    }

    /// Whether a variable, a mount path or a domain is to be removed.
    pub(crate) fn is_unset(&self, item: &str) -> bool {
        !item.is_empty() && self.unset.iter().any(|unset| unset.trim_end_matches('/') == item)
    }

    fn validate_container(&self) -> Result<(), Error> {
        require(self.memory_mib.is_none_or(|memory| MEMORY_MIB.contains(&memory)), || {
            "the memory must be from 16Mi to 1024Gi".to_owned()
        })?;
        require(self.cpu_millis.is_none_or(|cpu| CPU_MILLIS.contains(&cpu)), || {
            "the CPU must be from 0.001 to 256".to_owned()
        })?;
        command::check_words(self.release_command.as_deref().unwrap_or_default())?;
        self.health_check.iter().try_for_each(|check| command::check_words(&check.command))?;
        let is_path = |path: &str| {
            path.starts_with('/') && path.len() <= MAX_PATH_BYTES && path.bytes().all(|byte| byte.is_ascii_graphic())
        };
        require(self.health_path.as_deref().is_none_or(|path| path.is_empty() || is_path(path)), || {
            "the health path must start with a slash, such as /healthz, and have only ASCII without spaces".to_owned()
        })
    }

    fn validate_variables(&self) -> Result<(), Error> {
        require(self.env.len() + self.secrets.len() <= MAX_VARIABLES && self.unset.len() <= MAX_VARIABLES, || {
            format!("one run can set at most {MAX_VARIABLES} variables, and unset as many")
        })?;
        for (name, value) in self.env.iter().chain(&self.secrets).chain(&self.url_variables) {
            // An invalid name may be a value that the user has put in the wrong place.
            require(is_variable_name(name), || {
                "the name of a variable must consist of letters, digits, `_`, `-` and `.`, and start with a letter or `_`"
                    .to_owned()
            })?;
            require(value.len() <= MAX_VALUE_BYTES && !value.contains('\0'), || {
                format!("the value of {name} must have at most {} KiB, and no NUL character", MAX_VALUE_BYTES >> 10)
            })?;
            require(!self.env.contains_key(name) || !self.secrets.contains_key(name), || {
                format!("{name} is given both as a variable and as a secret; remove one")
            })?;
        }
        Ok(())
    }

    fn validate_volumes(&self) -> Result<(), Error> {
        require(self.volumes.len() <= MAX_VOLUMES, || format!("one run can add at most {MAX_VOLUMES} volumes"))?;
        let mut paths = BTreeSet::new();
        for volume in &self.volumes {
            let path = volume.mount_path();
            require(is_mount_path(path), || {
                "the path of a volume must be a directory below /, such as /data, without `.` or `..`".to_owned()
            })?;
            require(volume.size_mib != Some(0), || format!("the volume {path} needs a size of at least 1Mi"))?;
            require(paths.insert(path), || format!("the volume {path} is given more than once"))?;
        }
        Ok(())
    }

    fn validate_dependencies(&self) -> Result<(), Error> {
        let apps = self.depends_on.as_deref().unwrap_or_default();
        let is_other_app = |app: &String| *app != self.name && check_name(app).is_ok();
        require(apps.len() <= MAX_NAMES && apps.iter().all(is_other_app), || {
            format!("the dependencies must be the names of at most {MAX_NAMES} other apps")
        })?;
        for (name, source) in &self.url_variables {
            urls::check_source(name, source)?;
            require(!self.env.contains_key(name) && !self.secrets.contains_key(name), || {
                format!("{name} is given both a URL and a value; remove one")
            })?;
        }
        Ok(())
    }
}

pub(crate) fn check_domains(domains: &[String]) -> Result<(), Error> {
    require(domains.len() <= MAX_DOMAINS, || format!("one run can add at most {MAX_DOMAINS} domains"))?;
    let is_domain = |domain: &String| api::ingress::is_host_pattern(domain) && domain.contains('.');
    require(domains.iter().all(is_domain), || {
        "a domain must be a host name such as shop.example.com, without a port or a path".to_owned()
    })
}

pub(crate) fn require(condition: bool, message: impl FnOnce() -> String) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::Invalid(message())) }
}

fn is_variable_name(name: &str) -> bool {
    name.len() <= MAX_VARIABLE_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && name.chars().all(|character| character.is_ascii_alphanumeric() || "_-.".contains(character))
}

pub(crate) fn is_mount_path(path: &str) -> bool {
    let Some(relative) = path.strip_prefix('/') else { return false };
    path.len() <= MAX_PATH_BYTES
        && !path.contains(char::is_control)
        && relative.split('/').all(|segment| !matches!(segment, "" | "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_default_name_is_the_last_segment_of_the_repository() {
        for (image, expected) in [
            ("nginx", Some("nginx")),
            ("localhost:5000/team/my_app.v2:1", Some("my-app-v2")),
            ("ghcr.io/a/web@sha256:00", Some("web")),
            ("2048", None),
            ("", None),
        ] {
            assert_eq!(default_name(image).as_deref(), expected, "{image}");
        }
    }

    #[test]
    fn each_invalid_setting_names_its_cause() {
        for (mut input, expected) in [
            (json!({"image": "Not An Image"}), "the image must be"),
            (json!({"name": "1st"}), "the name must have"),
            (json!({"name": "a".repeat(41)}), "the name must have"),
            (json!({"port": 65_536}), "the port must be"),
            (json!({"memoryMiB": 1}), "the memory must be"),
            (json!({"cpuMillis": 0}), "the CPU must be"),
            (json!({"healthPath": "healthz"}), "the health path must"),
            (json!({"shortName": "shop.example.com"}), "a short name must"),
            (json!({"timeoutSeconds": 0}), "the timeout must be"),
            (json!({"replicas": 0}), "replicas must be"),
            (json!({"secrets": {"hunter 2": ""}}), "the name of a variable"),
            (json!({"secrets": {"A": "hunter\0"}}), "the value of A"),
            (json!({"env": {"A": ""}, "secrets": {"A": "hunter"}}), "both as a variable and as a secret"),
            (json!({"volumes": [{"path": "data"}]}), "the path of a volume"),
            (json!({"volumes": [{"path": "/"}]}), "the path of a volume"),
            (json!({"volumes": [{"path": "/a/../b"}]}), "the path of a volume"),
            (json!({"volumes": [{"path": "/a", "sizeMiB": 0}]}), "at least 1Mi"),
            (json!({"volumes": [{"path": "/a"}, {"path": "/a/"}]}), "more than once"),
            (json!({"domains": ["https://a.test"]}), "a domain must be"),
            (json!({"volumes": [{"path": "/a"}], "unset": ["/a/"]}), "both set and unset"),
        ] {
            for field in ["name", "image"] {
                input.as_object_mut().unwrap().entry(field).or_insert("web".into());
            }
            let error = serde_json::from_value::<Settings>(input).unwrap().validate().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter"), "{expected}: {error}");
        }
    }
}
