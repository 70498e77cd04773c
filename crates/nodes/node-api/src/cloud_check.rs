//! The Pod of `cloud check`. It needs no registry: its image is empty, and its program is the node's own agent.

/// The image that a server with a cloud account imports.
pub const IMAGE: &str = "localhost/socialweb-cloud-check:1";
/// The agent on a cloud node.
pub const AGENT_ON_NODE: &str = "/usr/local/bin/socialweb-node";
/// The path at which the Pod mounts the agent.
pub const AGENT_IN_POD: &str = "/socialweb-node";
/// The agent's command `check DIRECTORY [NAME]`, which writes a file to the directory, and resolves the name.
pub const COMMAND: &str = "check";
