//! Copies an ELF executable without its debug information, and points it to another loader and library path.
//!
//! A wrapper script that invokes the loader would also work, but then `/proc/self/exe` would be the loader, and the
//! program could not start itself.

use crate::Architecture;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

// The offsets of fields in the file header.
const E_PHOFF: usize = 0x20;
const E_SHOFF: u64 = 0x28;
const E_PHNUM: usize = 0x38;
const E_SHNUM: u64 = 0x3c;

const FILE_HEADER_BYTES: u64 = 64;
const PROGRAM_HEADER_BYTES: usize = 56;
const DYNAMIC_ENTRY_BYTES: usize = 16;
/// A sanity limit on the size of the tables that are read.
const MAX_TABLE_BYTES: u64 = 1 << 20;

const PT_DYNAMIC: u32 = 2;
const PT_INTERP: u32 = 3;
const DT_STRTAB: u64 = 5;
const DT_RPATH: u64 = 15;
const DT_DEBUG: u64 = 21;
const DT_RUNPATH: u64 = 29;

#[derive(Clone, Copy, Debug)]
struct Segment {
    kind: u32,
    offset: u64,
    address: u64,
    bytes: u64,
}

/// An open executable.
#[derive(Debug)]
pub(super) struct Executable {
    file: File,
    segments: Vec<Segment>,
    loader: Option<PathBuf>,
}

impl Executable {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let header = read(&file, 0, FILE_HEADER_BYTES).unwrap_or_default();
        if Architecture::from_elf(&header) != Some(Architecture::NATIVE) {
            return Err(io::Error::other(format!("it is not an {} Linux executable", Architecture::NATIVE)));
        }
        let count = u64::from(u16::from_le_bytes([header[E_PHNUM], header[E_PHNUM + 1]]));
        let table = read(&file, u64_at(&header, E_PHOFF), count * PROGRAM_HEADER_BYTES as u64)?;
        let parse = |entry: &[u8]| Segment {
            kind: u32::from_le_bytes([entry[0], entry[1], entry[2], entry[3]]),
            offset: u64_at(entry, 8),
            address: u64_at(entry, 16),
            bytes: u64_at(entry, 32),
        };
        let segments = table.chunks(PROGRAM_HEADER_BYTES).map(parse).collect();
        let mut executable = Self { file, segments, loader: None };
        if let Some(segment) = executable.segment(PT_INTERP) {
            let text = read(&executable.file, segment.offset, segment.bytes)?;
            executable.loader = text.split(|byte| *byte == 0).next().map(|path| OsStr::from_bytes(path).into());
        }
        Ok(executable)
    }

    /// The dynamic loader, or `None` if the executable is linked statically.
    pub(super) fn loader(&self) -> Option<&Path> {
        self.loader.as_deref()
    }

    /// Writes a copy that uses `loader` and finds its libraries in `library_dir`. The two paths together must fit into
    /// the space of the original loader's path.
    pub(super) fn write_relocated(&self, path: &Path, loader: &str, library_dir: &str) -> io::Result<()> {
        // Debug information and the section headers follow the last segment.
        let end = self.segments.iter().map(|segment| segment.offset.saturating_add(segment.bytes)).max();
        let mut copy = File::create_new(path)?;
        (&self.file).rewind()?;
        io::copy(&mut (&self.file).take(end.unwrap_or_default()), &mut copy)?;
        copy.write_all_at(&[0; 8], E_SHOFF)?;
        // This clears `e_shnum` and `e_shstrndx`.
        copy.write_all_at(&[0; 4], E_SHNUM)?;

        let (Some(interpreter), Some(dynamic)) = (self.segment(PT_INTERP), self.segment(PT_DYNAMIC)) else {
            return Ok(());
        };
        let paths = format!("{loader}\0{library_dir}\0");
        let table = read(&self.file, dynamic.offset, dynamic.bytes)?;
        let entries = table.as_chunks::<DYNAMIC_ENTRY_BYTES>().0;
        let find = |tag| entries.iter().position(|entry| u64_at(entry, 0) == tag);
        // Reuse an existing search path's entry, or the one that only debuggers need.
        let reusable = [DT_RUNPATH, DT_RPATH, DT_DEBUG].into_iter().find_map(find);
        let (Some(strings), Some(reusable), true) =
            (find(DT_STRTAB), reusable, paths.len() as u64 <= interpreter.bytes)
        else {
            return Err(io::Error::other("the program has no room for a library path; link it statically"));
        };
        copy.write_all_at(paths.as_bytes(), interpreter.offset)?;
        // The loader adds this value to the address of the string table, so it can refer to a string outside the table.
        let value = (interpreter.address + loader.len() as u64 + 1).wrapping_sub(u64_at(&entries[strings], 8));
        // Unlike DT_RUNPATH, DT_RPATH also applies to indirect dependencies.
        let entry = [DT_RPATH.to_le_bytes(), value.to_le_bytes()].concat();
        copy.write_all_at(&entry, dynamic.offset + (reusable * DYNAMIC_ENTRY_BYTES) as u64)
    }

    fn segment(&self, kind: u32) -> Option<Segment> {
        self.segments.iter().copied().find(|segment| segment.kind == kind)
    }
}

fn read(file: &File, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
    if bytes > MAX_TABLE_BYTES {
        return Err(io::Error::other("its ELF headers are malformed"));
    }
    let mut buffer = vec![0; bytes as usize];
    file.read_exact_at(&mut buffer, offset)?;
    Ok(buffer)
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("the field is inside its entry"))
}
