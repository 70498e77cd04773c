//! The product from outside: our programs and a stock kubectl, as processes, on this host.
//!
//! [`Stage`] holds a control plane in a directory of its own. What it started (the control plane,
//! machines, files) goes when it does, also after a failure. Every wait is bounded and is for
//! something that can be seen. The demo tells its story on a stage, and so do the tests of this
//! crate (`cargo xtask e2e`), a module a story.

mod artifacts;
mod clients;
mod debian_images;
pub mod idunn;
mod kubectl;
mod machines;
mod package;
mod port_forward;
mod program;
mod registry;
mod server;
mod stage;
mod streaming;
mod wait;

pub use artifacts::{Artifacts, IMAGE};
pub use clients::{Session, Shell, Tools};
pub use debian_images::{DebianImage, debian_sources};
pub use kubectl::Kubectl;
pub use machines::Machine;
pub use package::PackageFormat;
pub use port_forward::PortForward;
pub use program::Said;
pub use registry::Registry;
pub use stage::{INSTALLED_PROGRAM_VARIABLE, Stage};
pub use streaming::Streaming;
pub use wait::{PATIENCE, until};
