//! The node agent: a machine's init process, container runtime, Pod network and kubelet.

mod agent;
mod annotations;
mod block;
mod boot;
mod cloud_check;
pub mod container;
mod control_plane;
mod events;
mod freezer;
mod identity;
pub mod image;
mod kernel_features;
mod kubelet;
mod link;
mod mesh;
mod net;
mod node_object;
mod pod;
mod rootdir;
mod selectors;
mod stored_status;
mod suspension;
mod tunnel;
mod watch;

use agent::Platform;
use std::path::PathBuf;
use std::process::ExitCode;

/// The agent's exit code after it has reported a fatal error on the console.
pub(crate) const EXIT_FATAL: i32 = 3;

/// Runs as PID 1, the agent, a container shim, modprobe or the Pod of `cloud check`, depending on the arguments.
pub fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    match arguments.split_first() {
        _ if program.ends_with(boot::modprobe::PROGRAM_NAME) => boot::modprobe::main(&arguments),
        Some((command, rest)) if command == container::SHIM_COMMAND => {
            ExitCode::from(u8::try_from(container::shim_main(rest)).unwrap_or(1))
        }
        Some((command, _)) if command == "agent" => run_agent(Platform::NodeImage),
        Some((command, _)) if command == "service" => run_agent(Platform::Systemd),
        Some((command, rest)) if command == node_api::cloud_check::COMMAND => cloud_check::main(rest),
        _ if std::process::id() == 1 => {
            let error = boot::init::run();
            boot::console::report_fatal(&format!("cannot power off: {error}"));
            ExitCode::FAILURE
        }
        _ => {
            eprintln!("socialweb-node runs as process 1 of a machine, or as the systemd service of a rented node");
            ExitCode::FAILURE
        }
    }
}

fn run_agent(platform: Platform) -> ExitCode {
    // The node can run without logging.
    let _ = runtime::logging::init(runtime::logging::Format::Human, &runtime::logging::filter_from_env(None));
    let error = agent::run(platform);
    boot::console::report_fatal(&runtime::error_chain(&*error));
    ExitCode::from(u8::try_from(EXIT_FATAL).unwrap_or(1))
}
