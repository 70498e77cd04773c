//! Builds the guest initramfs: a `newc` cpio archive with the node agent as `/init` and the kernel modules. It is
//! cached by content hash.

#[cfg(test)]
mod tests;

use crate::kernel::Kernel;
use crate::{Error, HostOptions, files};
use std::fs;
use std::path::{Path, PathBuf};

const DIRECTORY: u32 = 0o040_755;
const EXECUTABLE: u32 = 0o100_755;
const PLAIN: u32 = 0o100_644;

/// A sanity limit on the size of the agent.
const MAX_AGENT_BYTES: u64 = 256 << 20;

/// The archive for this agent and kernel. The caller holds the cache's lock.
pub(crate) fn ensure(options: &HostOptions, kernel: &Kernel) -> Result<PathBuf, Error> {
    let agent = read_agent(&options.agent_binary)?;
    let mut archive = Archive::default();
    for directory in ["dev", "proc", "sys", "run", "tmp", "modules"] {
        archive.add(directory, DIRECTORY, b"");
    }
    archive.add("init", EXECUTABLE, &agent);
    for (set, list) in &kernel.manifest.sets {
        let mut order = list.join("\n");
        order.push('\n');
        archive.add(&format!("modules/order-{set}"), PLAIN, order.as_bytes());
    }
    for name in kernel.manifest.modules.keys() {
        let path = kernel.modules_dir.join(name);
        archive.add(&format!("modules/{name}"), PLAIN, &fs::read(&path).map_err(Error::file("read", &path))?);
    }
    let bytes = archive.finish();

    let dir = options.cache_dir.join("initramfs");
    files::create_dir(&dir)?;
    let path = dir.join(format!("{}.cpio", files::sha256(&bytes)));
    // The name is the content hash, so it also verifies an existing file.
    let is_cached = fs::metadata(&path).is_ok_and(|found| found.len() == bytes.len() as u64)
        && path.file_stem().and_then(|stem| stem.to_str()) == Some(files::sha256_file(&path)?.as_str());
    if !is_cached {
        files::write_atomically(&path, &[&bytes])?;
    }
    files::keep_newest(&dir, &path, options.max_initramfs)?;
    Ok(path)
}

/// Reads the agent and checks that it is a static x86-64 executable. Any other file would cause a kernel panic.
pub(crate) fn read_agent(path: &Path) -> Result<Vec<u8>, Error> {
    let invalid = |why: String| Error::Agent { path: path.to_owned(), why };
    let metadata = fs::metadata(path).map_err(|error| invalid(error.to_string()))?;
    if !metadata.is_file() || metadata.len() > MAX_AGENT_BYTES {
        return Err(invalid(format!("it is not a file of at most {} MiB", MAX_AGENT_BYTES >> 20)));
    }
    let bytes = fs::read(path).map_err(|error| invalid(error.to_string()))?;
    match check_static_executable(&bytes) {
        Ok(()) => Ok(bytes),
        Err(why) => Err(invalid(why.to_owned())),
    }
}

fn check_static_executable(elf: &[u8]) -> Result<(), &'static str> {
    const INVALID_ELF: &str = "it is not an x86-64 Linux executable";
    let read_u16 =
        |offset: usize| elf.get(offset..offset + 2).map(|field| usize::from(field[0]) | usize::from(field[1]) << 8);
    if elf.get(..6) != Some(b"\x7fELF\x02\x01") || read_u16(0x12) != Some(62) || !matches!(read_u16(0x10), Some(2 | 3))
    {
        return Err(INVALID_ELF);
    }
    let table = elf.get(0x20..0x28).and_then(|field| field.first_chunk::<8>()).ok_or(INVALID_ELF)?;
    let table = usize::try_from(u64::from_le_bytes(*table)).map_err(|_| INVALID_ELF)?;
    let (size, count) = (read_u16(0x36).ok_or(INVALID_ELF)?, read_u16(0x38).ok_or(INVALID_ELF)?);
    for index in 0..count {
        let offset = table.checked_add(index * size).ok_or(INVALID_ELF)?;
        // PT_INTERP means that it needs a dynamic loader.
        if elf.get(offset..).and_then(|rest| rest.first_chunk::<4>()).ok_or(INVALID_ELF)? == &[3, 0, 0, 0] {
            return Err("it is linked dynamically; build it with the target feature crt-static");
        }
    }
    Ok(())
}

/// A builder for `newc` cpio archives.
#[derive(Default)]
pub(crate) struct Archive {
    bytes: Vec<u8>,
    entries: u32,
}

impl Archive {
    pub(crate) fn add(&mut self, name: &str, mode: u32, content: &[u8]) {
        self.entries += 1;
        self.entry(name, self.entries, mode, content);
    }

    fn entry(&mut self, name: &str, inode: u32, mode: u32, content: &[u8]) {
        let links = if mode & 0o040_000 != 0 { 2 } else { 1 };
        let fields = [inode, mode, 0, 0, links, 0, content.len() as u32, 0, 0, 0, 0, name.len() as u32 + 1, 0];
        self.bytes.extend(b"070701");
        for field in fields {
            self.bytes.extend(format!("{field:08x}").bytes());
        }
        self.bytes.extend(name.bytes());
        self.bytes.push(0);
        self.pad();
        self.bytes.extend(content);
        self.pad();
    }

    fn pad(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.entry("TRAILER!!!", 0, 0, b"");
        self.bytes.resize(self.bytes.len().next_multiple_of(512), 0);
        self.bytes
    }
}
