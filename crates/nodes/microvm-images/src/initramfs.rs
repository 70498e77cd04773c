//! Builds the guest initramfs: a `newc` cpio archive with the node agent as `/init` and the kernel modules. It is
//! cached by content hash.

#[cfg(test)]
mod tests;

use crate::kernel::Kernel;
use crate::{Architecture, CacheOptions, Error, files};
use std::fs;
use std::path::PathBuf;

pub(crate) const DIRECTORY_MODE: u32 = 0o040_755;
pub(crate) const EXECUTABLE_MODE: u32 = 0o100_755;
pub(crate) const FILE_MODE: u32 = 0o100_644;

/// A sanity limit on the size of the agent.
const MAX_AGENT_BYTES: u64 = 256 << 20;

/// Returns the path of the initramfs for this agent and kernel, building it if necessary. The caller holds the cache
/// lock.
pub fn ensure(options: &CacheOptions, kernel: &Kernel) -> Result<PathBuf, Error> {
    let agent = read_agent(options)?;
    let mut archive = CpioArchive::default();
    for directory in ["dev", "proc", "sys", "run", "tmp", "modules"] {
        archive.add(directory, DIRECTORY_MODE, b"");
    }
    archive.add("init", EXECUTABLE_MODE, &agent);
    for (set, module_files) in &kernel.manifest.sets {
        let mut load_order = module_files.join("\n");
        load_order.push('\n');
        archive.add(&format!("modules/order-{set}"), FILE_MODE, load_order.as_bytes());
    }
    for name in kernel.manifest.modules.keys() {
        let path = kernel.modules_dir.join(name);
        archive.add(&format!("modules/{name}"), FILE_MODE, &fs::read(&path).map_err(Error::file("read", &path))?);
    }
    let bytes = archive.finish();

    let dir = options.cache_dir.join("initramfs");
    files::create_dir(&dir)?;
    let path = dir.join(format!("{}.cpio", files::sha256(&bytes)));
    // The name is the content hash, so it also verifies an existing file.
    let is_cached = fs::metadata(&path).is_ok_and(|metadata| metadata.len() == bytes.len() as u64)
        && path.file_stem().and_then(|stem| stem.to_str()) == Some(files::sha256_file(&path)?.as_str());
    if !is_cached {
        files::write_atomically(&path, &[&bytes])?;
    }
    files::evict_oldest(&dir, &path, options.max_initramfs)?;
    Ok(path)
}

/// Reads the agent and checks that it is a static executable for the guests. Any other file would cause a kernel panic.
pub fn read_agent(options: &CacheOptions) -> Result<Vec<u8>, Error> {
    let path = &options.agent_binary;
    let invalid = |reason: String| Error::Agent { path: path.to_owned(), why: reason };
    let metadata = fs::metadata(path).map_err(|error| invalid(error.to_string()))?;
    if !metadata.is_file() || metadata.len() > MAX_AGENT_BYTES {
        return Err(invalid(format!("it is not a file of at most {} MiB", MAX_AGENT_BYTES >> 20)));
    }
    let bytes = fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let expected = options.architecture();
    if let Some(actual) = Architecture::from_elf(&bytes).filter(|actual| *actual != expected) {
        return Err(invalid(format!("it is built for {actual}, but the guests are {expected}")));
    }
    match check_static_executable(&bytes) {
        Ok(()) => Ok(bytes),
        Err(reason) => Err(invalid(reason.to_owned())),
    }
}

fn check_static_executable(elf: &[u8]) -> Result<(), &'static str> {
    const INVALID_ELF: &str = "it is not an x86-64 or arm64 Linux executable";
    let read_u16 =
        |offset: usize| elf.get(offset..offset + 2).map(|field| usize::from(field[0]) | usize::from(field[1]) << 8);
    // `e_type` must be ET_EXEC (2) or ET_DYN (3).
    if Architecture::from_elf(elf).is_none() || !matches!(read_u16(0x10), Some(2 | 3)) {
        return Err(INVALID_ELF);
    }
    // `e_phoff`, `e_phentsize` and `e_phnum` locate the program headers.
    let header_table_offset = elf.get(0x20..0x28).and_then(|field| field.first_chunk::<8>()).ok_or(INVALID_ELF)?;
    let header_table_offset = usize::try_from(u64::from_le_bytes(*header_table_offset)).map_err(|_| INVALID_ELF)?;
    let (header_bytes, header_count) = (read_u16(0x36).ok_or(INVALID_ELF)?, read_u16(0x38).ok_or(INVALID_ELF)?);
    for index in 0..header_count {
        let offset = header_table_offset.checked_add(index * header_bytes).ok_or(INVALID_ELF)?;
        // PT_INTERP means that it needs a dynamic loader.
        if elf.get(offset..).and_then(|rest| rest.first_chunk::<4>()).ok_or(INVALID_ELF)? == &[3, 0, 0, 0] {
            return Err("it is linked dynamically; build it with the target feature crt-static");
        }
    }
    Ok(())
}

/// A builder for `newc` cpio archives.
#[derive(Default)]
pub struct CpioArchive {
    bytes: Vec<u8>,
    entry_count: u32,
}

impl CpioArchive {
    /// Appends an entry. `mode` includes the file type.
    pub fn add(&mut self, name: &str, mode: u32, content: &[u8]) {
        self.entry_count += 1;
        self.write_entry(name, self.entry_count, mode, content);
    }

    fn write_entry(&mut self, name: &str, inode: u32, mode: u32, content: &[u8]) {
        let link_count = if mode & 0o040_000 != 0 { 2 } else { 1 };
        // Inode, mode, uid, gid, link count, mtime, size, four device numbers, name size and checksum.
        let fields = [inode, mode, 0, 0, link_count, 0, content.len() as u32, 0, 0, 0, 0, name.len() as u32 + 1, 0];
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

    /// Appends the trailer, and returns the archive.
    pub fn finish(mut self) -> Vec<u8> {
        self.write_entry("TRAILER!!!", 0, 0, b"");
        self.bytes.resize(self.bytes.len().next_multiple_of(512), 0);
        self.bytes
    }
}
