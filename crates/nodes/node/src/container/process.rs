//! Sets up the streams, user and privileges of a container process, and executes its program.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use runtime::BoxError;
use rustix::fs::{Access, AtFlags, FileType, Mode, Uid};
use rustix::pty::OpenptFlags;
use rustix::thread::CapabilitySet;

use super::plan::Process;
use super::spec::Seccomp;
use super::user::ResolvedUser;
use super::{pty, seccomp};

/// Executes the program; returns only on error. The caller must already be in the container's root. If `console_socket`
/// is set, allocates a pseudoterminal and sends its master over that socket.
///
/// `enter_cgroup` is called as late as possible, because a low CPU limit would stretch the setup to minutes.
pub(super) fn exec_program(
    process: &Process,
    user: &ResolvedUser,
    console_socket: Option<&UnixStream>,
    enter_cgroup: impl FnOnce() -> Result<(), BoxError>,
) -> Result<Infallible, BoxError> {
    rustix::process::setsid()?;
    match console_socket {
        Some(console_socket) => {
            set_up_terminal(console_socket, user).map_err(|error| format!("allocate a terminal: {error}"))?
        }
        None => chown_stdio(user)?,
    }
    os_linux::process::close_others_on_exec()?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let capabilities = CapabilitySet::from_bits_retain(process.capabilities);
    let filters = match process.seccomp {
        Seccomp::Unconfined => Vec::new(),
        Seccomp::RuntimeDefault => seccomp::compile_filters(capabilities)?,
    };
    if process.no_new_privileges {
        rustix::thread::set_no_new_privs(true)?;
    }
    let (name, arguments) = process.arguments.split_first().ok_or("no command specified")?;
    // This also closes the directories that the closure holds, so that none can become the working directory.
    enter_cgroup()?;
    enter_directory(&process.working_directory)
        .map_err(|error| format!("chdir to {}: {error}", process.working_directory.display()))?;
    // Installing a filter needs CAP_SYS_ADMIN, which is dropped next. The filters allow the remaining calls.
    for filter in &filters {
        os_linux::isolation::filter_system_calls(filter.iter().map(|op| (op.code, op.jt, op.jf, op.k)))?;
    }
    os_linux::isolation::become_user(user.uid, user.gid, &user.groups, capabilities)?;
    let program = find_program(name, process.environment.get("PATH").map_or(OsStr::new(""), OsString::as_os_str))?;
    let error = Command::new(program).arg0(name).args(arguments).env_clear().envs(&process.environment).exec();
    Err(format!("exec: {name:?}: {}", describe_exec_error(process, &error)).into())
}

/// Names the variable that may have caused an error. The image's variables are not validated before this point.
pub(super) fn describe_exec_error(process: &Process, error: &io::Error) -> String {
    if let Some((name, _)) = process.environment.iter().find(|(_, value)| value.as_bytes().contains(&0)) {
        return format!("environment variable {name:?} contains a NUL byte");
    }
    match process.environment.iter().max_by_key(|(_, value)| value.len()) {
        Some((name, value)) if error.kind() == io::ErrorKind::ArgumentListTooLong => {
            let argument_bytes: usize = process.arguments.iter().map(|argument| argument.len()).sum();
            format!(
                "{error}: the arguments have {argument_bytes} bytes, and the largest environment variable, {name:?}, \
                 has {} bytes; pass large values as files",
                value.len()
            )
        }
        _ => error.to_string(),
    }
}

fn set_up_terminal(console_socket: &UnixStream, user: &ResolvedUser) -> io::Result<()> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = rustix::pty::openpt(flags)?;
    rustix::pty::unlockpt(&master)?;
    let terminal = rustix::pty::ioctl_tiocgptpeer(&master, flags)?;
    rustix::fs::fchown(&terminal, Some(Uid::from_raw(user.uid)), None)?;
    rustix::process::ioctl_tiocsctty(&terminal)?;
    rustix::stdio::dup2_stdin(&terminal)?;
    rustix::stdio::dup2_stdout(&terminal)?;
    rustix::stdio::dup2_stderr(&terminal)?;
    pty::send_terminal(console_socket, &master)
}

/// Makes the user the owner of the stdio pipes, which is required to open `/dev/stdout`.
fn chown_stdio(user: &ResolvedUser) -> io::Result<()> {
    for stream in [rustix::stdio::stdin(), rustix::stdio::stdout(), rustix::stdio::stderr()] {
        if FileType::from_raw_mode(rustix::fs::fstat(stream)?.st_mode) == FileType::Fifo {
            rustix::fs::fchown(stream, Some(Uid::from_raw(user.uid)), None)?;
        }
    }
    Ok(())
}

fn enter_directory(path: &Path) -> io::Result<()> {
    std::env::set_current_dir(path)?;
    // A link in /proc can lead outside the root. getcwd(2) then returns a path without a leading slash.
    match rustix::process::getcwd(Vec::new())?.as_bytes().first() {
        Some(b'/') => Ok(()),
        _ => Err(io::Error::other("it is outside of the container")),
    }
}

/// Finds the executable. The error messages match those of other container runtimes.
fn find_program(program: &OsStr, search_path: &OsStr) -> Result<PathBuf, String> {
    let is_executable = |path: &Path| {
        path.is_file() && rustix::fs::accessat(rustix::fs::CWD, path, Access::EXEC_OK, AtFlags::EACCESS).is_ok()
    };
    if program.as_bytes().contains(&b'/') {
        let path = Path::new(program);
        return match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(format!("exec: {program:?}: stat {}: no such file or directory", path.display()))
            }
            Err(error) => Err(format!("exec: {program:?}: stat {}: {error}", path.display())),
            Ok(metadata) if metadata.is_dir() => Err(format!("exec: {program:?}: is a directory")),
            Ok(_) if is_executable(path) => Ok(path.to_owned()),
            Ok(_) => Err(format!("exec: {program:?}: permission denied")),
        };
    }
    std::env::split_paths(search_path)
        .map(|directory| if directory.as_os_str().is_empty() { PathBuf::from(".") } else { directory })
        .map(|directory| directory.join(program))
        .find(|path| is_executable(path))
        .ok_or_else(|| format!("exec: {program:?}: executable file not found in $PATH"))
}
