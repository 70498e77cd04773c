//! The boot sequence, from PID 1 or systemd to the start of the agent.

pub(crate) mod clock;
pub(crate) mod console;
pub(crate) mod drives;
pub(crate) mod init;
pub(crate) mod iso;
pub(crate) mod limits;
pub(crate) mod machine_id;
pub(crate) mod modprobe;
pub(crate) mod modules;
pub(crate) mod resolver;
pub(crate) mod service;
pub(crate) mod template;

#[cfg(test)]
mod tests;
