//! The annotations with which apps get behaviour of Docker that Kubernetes has no field for.

/// If this Service annotation is `true`, the ClusterIP also forwards each TCP and UDP port that the Service does not list,
/// to the same port of a ready Pod.
pub const ALL_PORTS_ANNOTATION: &str = "socialweb.computer/all-ports";

/// This Service annotation lists further names of the ClusterIP in its namespace. They may have underscores and dots. The
/// name of a Service takes precedence.
pub const ALIASES_ANNOTATION: &str = "socialweb.computer/aliases";

/// This Pod annotation lists Services of its namespace. The first start of a container waits until each of them that
/// exists has a ready endpoint.
pub const START_AFTER_ANNOTATION: &str = "socialweb.computer/start-after";

/// This Pod annotation replaces the `USER` of the first container's image, so it can have names.
pub const USER_ANNOTATION: &str = "socialweb.computer/user";

/// If this Pod annotation is `true`, a readiness probe runs every second until its first success.
pub const PROBE_EARLY_ANNOTATION: &str = "socialweb.computer/probe-early";

/// If this annotation of a Job or a Pod is `true`, a fork, an export or a restore of its cluster omits it.
pub const NOT_COPIED_ANNOTATION: &str = "socialweb.computer/not-copied";

/// Starts the name of a variable that holds one word of a command. A probe refers to it as `$(NAME)`, as the container's own
/// command does, although Kubernetes expands no secret in a probe.
pub const ARGUMENT_VARIABLE_PREFIX: &str = "SOCIALWEB_ARGUMENT_";

/// Returns the variable with [`ARGUMENT_VARIABLE_PREFIX`] to which a whole word refers.
pub fn argument_variable(word: &str) -> Option<&str> {
    let name = word.strip_prefix("$(")?.strip_suffix(')')?;
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_name && name.starts_with(ARGUMENT_VARIABLE_PREFIX)).then_some(name)
}

/// Further names of a list are ignored.
pub const MAX_NAMES: usize = 32;

/// Splits the value of an annotation that lists names.
pub fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty()).take(MAX_NAMES)
}
