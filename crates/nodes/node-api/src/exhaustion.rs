//! The Pod condition with which the agent reports that a Pod has exhausted its node, and not its own limit.
//!
//! The node autoscaler reads the condition to move the Pod to a larger node. `lastProbeTime` is the time of the latest
//! occurrence.

/// The type of the condition.
pub const CONDITION_TYPE: &str = "socialweb.computer/NodeExhausted";

/// A resource of which a larger node has more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// The node's memory.
    Memory,
    /// The node's disk.
    EphemeralStorage,
}

impl Resource {
    /// The name of the resource in a Node's `status.allocatable`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::EphemeralStorage => "ephemeral-storage",
        }
    }

    /// The reason of the condition.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Memory => "OutOfMemory",
            Self::EphemeralStorage => "OutOfEphemeralStorage",
        }
    }
}

/// The content of the condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhaustion {
    /// The resource that the node ran out of.
    pub resource: Resource,
    /// The amount that the Pod used, in MiB.
    pub used_mib: u32,
}

impl Exhaustion {
    /// Rounds the usage up to whole MiB.
    pub fn new(resource: Resource, used_bytes: u64) -> Self {
        Self { resource, used_mib: u32::try_from(used_bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX) }
    }

    /// The message of the condition.
    pub fn message(self) -> String {
        format!("The node ran out of {}. The Pod used {}Mi", self.resource.name(), self.used_mib)
    }

    /// Parses the reason and the message of the condition.
    pub fn parse(reason: &str, message: &str) -> Option<Self> {
        let resources = [Resource::Memory, Resource::EphemeralStorage];
        let resource = resources.into_iter().find(|resource| resource.reason() == reason)?;
        let used_mib = message.rsplit(' ').next()?.strip_suffix("Mi")?.parse().ok()?;
        Some(Self { resource, used_mib })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_condition_is_parsed() {
        let exhaustion = Exhaustion::new(Resource::Memory, (400 << 20) + 1);
        assert_eq!(exhaustion.used_mib, 401);
        assert_eq!(Exhaustion::parse("OutOfMemory", &exhaustion.message()), Some(exhaustion));
        for (reason, message) in [("OutOfCpu", "1Mi"), ("OutOfMemory", "-1Mi"), ("OutOfMemory", "99999999999Mi")] {
            assert_eq!(Exhaustion::parse(reason, message), None, "{reason} {message}");
        }
    }
}
