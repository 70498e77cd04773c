//! A temporary Wine installation (a *prefix*) with the client in `C:\Program Files`.

use crate::step::{run_step, workspace_root};
use anyhow::{Context, Result};
use std::ffi::OsStr;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

pub(super) struct Session {
    prefix: TempDir,
    /// An idle shell that keeps Wine's services running. Each command would otherwise start them, and they would inherit
    /// its pipes. The shell exits at the end of its input, even if xtask is killed.
    shell: Option<Child>,
}

impl Session {
    pub(super) fn start(client: &Path) -> Result<Self> {
        let mut session = Self { prefix: tempfile::tempdir()?, shell: None };
        let mut command = session.command("wine");
        command.arg("cmd").stdin(Stdio::piped()).stdout(Stdio::piped());
        let shell = session.shell.insert(command.spawn().context("cannot start wine")?);
        // Wine fills the prefix before the shell prints anything.
        let output = shell.stdout.as_mut().expect("the output is a pipe");
        output.read_exact(&mut [0]).context("Wine did not start; see its output above")?;

        let drive = session.prefix.path().join("drive_c");
        fs::copy(client, drive.join("Program Files/socialweb.exe")).context("cannot copy the client")?;
        let library = drive.join("windows/system32/bcryptprimitives.dll");
        if !library.exists() {
            let mut gcc = Command::new("x86_64-w64-mingw32-gcc");
            gcc.args(["-shared", "xtask/src/platforms/bcryptprimitives.def", "-o"]).arg(library);
            run_step(
                "adding ProcessPrng to Wine",
                gcc.current_dir(workspace_root()),
                "See the linker's output above.",
            )?;
        }
        Ok(session)
    }

    /// The environment of the commands that use this session.
    pub(super) fn variables(&self) -> [(&str, &OsStr); 4] {
        [
            ("WINEPREFIX", self.prefix.path().as_os_str()),
            ("WINEDEBUG", "-all".as_ref()),
            // Wine must not download Mono or Gecko, or add to the user's menus.
            ("WINEDLLOVERRIDES", "mscoree,mshtml,winemenubuilder.exe=".as_ref()),
            ("LC_ALL", "C.UTF-8".as_ref()),
        ]
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.envs(self.variables()).env("HOME", self.prefix.path()).env_remove("DISPLAY");
        command
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // This ends only the processes of the prefix, which is deleted next.
        let _ = self.command("wineserver").arg("--kill").status();
        if let Some(shell) = &mut self.shell {
            let _ = shell.wait();
        }
    }
}
