//! Templates: machines that have booted, kept as files. Emulated machines start as copies of one, since the kernel's
//! boot is most of what they would take.
//!
//! A template has no identity. Its agent waits for a join secret (`node_api::join_drive`), which each copy finds on a
//! drive of its own.

use crate::console::Scanner;
use crate::guest::{self, Hardware};
use crate::monitor::{self, Monitor};
use crate::prepared::Prepared;
use crate::qemu::{self, Guest, Memory};
use crate::{Acceleration, Error, HostOptions, files, seed};
use os_linux::child::{ChildLimits, confine};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant, SystemTime};

const MEMORY: &str = "memory";
const DEVICES: &str = "devices";
const PAUSE: Duration = Duration::from_millis(20);
const MAX_DETAIL: u64 = 600;

/// Files that machines can start as copies of. They may be removed while such machines run.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    dir: PathBuf,
    /// What was in memory.
    pub memory: PathBuf,
    /// The state of processors and devices.
    pub devices: PathBuf,
}

impl Template {
    fn at(dir: PathBuf) -> Self {
        Self { memory: dir.join(MEMORY), devices: dir.join(DEVICES), dir }
    }

    /// Notes that it is used, so that others are removed first. False when it is not there.
    fn used(&self) -> bool {
        let touched = File::open(&self.dir).and_then(|dir| dir.set_modified(SystemTime::now()));
        touched.is_ok() && self.memory.exists() && self.devices.exists()
    }

    /// Gives the machine in `dir` a copy of the disk that the snapshot has mounted.
    pub(crate) fn copy_disk_to(&self, dir: &Path) -> Result<(), Error> {
        let (source, target) = (File::open(self.dir.join(guest::DISK)).map_err(failed)?, dir.join(guest::DISK));
        os_linux::sparse::copy(source, files::create(&target, 0o600)?).map_err(Error::file("write", &target))
    }

    /// Removes one that cannot be copied.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        files::remove(&self.dir)
    }
}

/// The template for machines of this size, made if it is not there. `None` where machines had better boot: with hardware
/// virtualisation that is quick, and whether a copy runs depends on the processor.
pub(crate) fn ensure(
    options: &HostOptions,
    prepared: &Prepared,
    hardware: Hardware,
    wanted: &dyn Fn() -> bool,
) -> Result<Option<Template>, Error> {
    if prepared.acceleration == Acceleration::Kvm {
        return Ok(None);
    }
    let templates = options.cache_dir.join("templates");
    let template = Template::at(templates.join(key(options, prepared, hardware)?));
    if template.used() {
        return Ok(Some(template));
    }
    files::make_dir(&templates)?;
    // Of its own, so that nobody waits for it who only wants a kernel.
    let (path, limit) = (options.cache_dir.join("templates.lock"), options.tcg_probe_timeout);
    let _lock = files::lock(&path, limit, wanted)?.ok_or(Error::Locked { path, limit })?;
    if !template.used() {
        files::remove_unfinished(&templates)?;
        files::keep_newest(&templates, &template.dir, options.max_templates)?;
        files::require_free(&templates, options.min_free_cache_mib)?;
        let work = files::unfinished(&templates);
        let made = make(&work, options, prepared, hardware, wanted).and_then(|()| {
            files::remove(&template.dir)?;
            fs::rename(&work, &template.dir).map_err(Error::file("move into place", &template.dir))
        });
        files::remove(&work)?;
        made?;
    }
    Ok(Some(template))
}

/// Names all that a template depends on. The host's boot is a part of it, so that nobody has to ask whether the files
/// were on disk when the host ended.
fn key(options: &HostOptions, prepared: &Prepared, hardware: Hardware) -> Result<String, Error> {
    let boot_id = os_linux::process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?;
    let drives = [seed::SIZE, node_api::join_drive::SIZE];
    let mut text = format!("{boot_id} {hardware:?} {drives:?}\n").into_bytes();
    // An image may have several names; which file it is follows below.
    let image_archives = (0..options.image_archives.len()).map(|number| PathBuf::from(number.to_string())).collect();
    let nameless = HostOptions { image_archives, ..options.clone() };
    for argument in qemu::arguments(&guest(Path::new("/"), &nameless, prepared, hardware)) {
        text.extend(argument.as_encoded_bytes());
        text.push(b'\n');
    }
    let qemu = qemu::resolve(&options.qemu);
    for path in [&qemu, &prepared.kernel, &prepared.initramfs].into_iter().chain(&options.image_archives) {
        // What is absent is told, better, by whoever needs it.
        let found = fs::metadata(path).map(|found| (found.ino(), found.len(), found.mtime(), found.mtime_nsec())).ok();
        text.extend(format!("{found:?}\n").bytes());
    }
    Ok(files::sha256(&text))
}

/// The machine that becomes a template: one of no cluster.
fn guest(dir: &Path, options: &HostOptions, prepared: &Prepared, hardware: Hardware) -> Guest {
    guest::guest(dir, hardware.size, Memory::Template(dir.join(MEMORY)), prepared, options)
}

fn make(
    dir: &Path,
    options: &HostOptions,
    prepared: &Prepared,
    hardware: Hardware,
    wanted: &dyn Fn() -> bool,
) -> Result<(), Error> {
    files::make_dir(dir)?;
    guest::write_drives(dir, &[0; seed::SIZE], &[0; node_api::join_drive::SIZE])?;
    guest::create_disk(dir, hardware.disk_mib)?;
    let (memory, length) = (dir.join(MEMORY), u64::from(hardware.size.memory_mib) << 20);
    files::create(&memory, 0o600)?.set_len(length).map_err(Error::file("make room in", &memory))?;
    let guest = guest(dir, options, prepared, hardware);
    let start = Instant::now();
    boot_and_save(&guest, &dir.join(DEVICES), options, wanted).map_err(|error| {
        let log = files::tail(&guest.log, MAX_DETAIL).unwrap_or_default();
        match error {
            Error::Template(why) if !log.trim().is_empty() => {
                Error::Template(format!("{why}; QEMU said: {}", log.trim().replace('\n', "; ")))
            }
            other => other,
        }
    })?;
    for used in [guest::SEED, guest::JOIN, guest::CONSOLE, guest::LOG] {
        files::remove(&dir.join(used))?;
    }
    tracing::info!(ms = start.elapsed().as_millis(), "booted a machine that others start as copies of");
    Ok(())
}

fn boot_and_save(guest: &Guest, to: &Path, options: &HostOptions, wanted: &dyn Fn() -> bool) -> Result<(), Error> {
    drop(files::create(&guest.console, 0o600)?);
    let (socket, end) = monitor::socket().map_err(failed)?;
    let mut qemu = {
        let mut command = qemu::command(guest, options);
        command.stdin(end).stdout(Stdio::null()).stderr(files::create(&guest.log, 0o600)?);
        confine(&mut command, ChildLimits::default());
        command.spawn().map_err(|source| Error::Program { program: options.qemu.display().to_string(), source })?
    };
    let start = Instant::now();
    let in_time = || start.elapsed() < options.tcg_probe_timeout && wanted();
    let saved = until_it_waits(&mut qemu, &guest.console, &in_time).and_then(|()| {
        let devices = files::create(to, 0o600)?;
        Monitor::new(socket, options.monitor_timeout).and_then(|mut monitor| monitor.save(devices)).map_err(failed)
    });
    // It has ended already, or has nothing more to do.
    let _ = qemu.kill();
    let _ = qemu.wait();
    saved
}

fn failed(error: std::io::Error) -> Error {
    Error::Template(error.to_string())
}

fn until_it_waits(qemu: &mut Child, console: &Path, in_time: &dyn Fn() -> bool) -> Result<(), Error> {
    let mut scanner = Scanner::default();
    loop {
        // Asked before the console is read, so that the last words of one that ends are seen.
        let ended = qemu.try_wait().map_err(failed)?;
        scanner.look(console, u64::MAX)?;
        let words = &scanner.words;
        let why = match (&words.fatal, ended) {
            _ if words.waiting => return Ok(()),
            (Some(fatal), _) => fatal.clone(),
            (None, Some(ended)) => format!("its QEMU ended: {ended}"),
            (None, None) if in_time() => {
                std::thread::sleep(PAUSE);
                continue;
            }
            (None, None) => format!("it was not ready in time; last on the console: {:?}", words.last),
        };
        return Err(Error::Template(why));
    }
}

/// Lets a machine that was started as a copy go on from where its template stopped.
pub(crate) fn resume(template: &Template, dir: &Path, options: &HostOptions) -> Result<(), Error> {
    let devices = File::open(&template.devices).map_err(failed)?;
    Monitor::connect(dir, options.monitor_timeout).and_then(|mut monitor| monitor.load(devices)).map_err(failed)
}
