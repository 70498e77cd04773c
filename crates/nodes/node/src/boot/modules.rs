//! Loads the kernel modules that the agent needs: from the initramfs, or with `modprobe` on an ordinary cloud image.

use parking_lot::Mutex;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

/// The modules, by set, that need `modprobe` on a cloud image. Its kernel loads all others on first use.
const MODPROBE_SETS: [(&str, &[&str]); 2] = [("nbd", &["nbd", "erofs"]), ("tun", &["tun"])];

/// A directory of kernel modules, grouped into named sets. The file `order-<set>` lists a set's modules in load order.
#[derive(Debug)]
pub(crate) struct Modules {
    dir: PathBuf,
    loaded_sets: Mutex<HashSet<String>>,
}

impl Modules {
    pub(crate) fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), loaded_sets: Mutex::default() }
    }

    /// Returns the modules of the running kernel.
    pub(crate) fn system() -> &'static Self {
        static SYSTEM: OnceLock<Modules> = OnceLock::new();
        SYSTEM.get_or_init(|| Self::new("/modules"))
    }

    /// Returns the files of a set in load order. A missing set is assumed to be built into the kernel.
    pub(crate) fn files(&self, set_name: &str) -> io::Result<Vec<PathBuf>> {
        match fs::read_to_string(self.dir.join(format!("order-{set_name}"))) {
            Ok(list) => Ok(list
                .lines()
                .map(str::trim)
                .filter(|line| !line.is_empty())
                .map(|line| self.dir.join(line))
                .collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Loads a set once. Skips modules that are already loaded.
    pub(crate) fn load(&self, set_name: &str) -> io::Result<()> {
        let mut loaded_sets = self.loaded_sets.lock();
        if loaded_sets.contains(set_name) {
            return Ok(());
        }
        if !super::service::is_active() {
            self.load_files(set_name)?;
        } else if let Some((_, modules)) = MODPROBE_SETS.iter().find(|(name, _)| *name == set_name) {
            // This fails on a kernel without modules, which may have the driver built in. If the driver is missing, the
            // caller fails when it opens the device.
            let _ = Command::new("modprobe").args(["--quiet", "--all"]).args(*modules).status();
        }
        loaded_sets.insert(set_name.to_owned());
        Ok(())
    }

    /// Loads the files of a set and truncates them, because the initramfs occupies memory that Pods could use.
    fn load_files(&self, set_name: &str) -> io::Result<()> {
        for path in self.files(set_name)? {
            let name = path.display().to_string();
            let load_error = |error: io::Error| io::Error::new(error.kind(), format!("cannot load {name}: {error}"));
            let file = File::open(&path).map_err(load_error)?;
            if file.metadata().map_err(load_error)?.len() == 0 {
                // The module was loaded with another set.
                continue;
            }
            // By default the driver allocates 16 devices. The agent creates them on demand.
            let parameters = if path.ends_with("nbd.ko") { c"nbds_max=0" } else { c"" };
            match rustix::system::finit_module(&file, parameters, 0) {
                Ok(()) | Err(rustix::io::Errno::EXIST) => drop(File::create(&path)),
                Err(error) => return Err(load_error(error.into())),
            }
        }
        Ok(())
    }
}
