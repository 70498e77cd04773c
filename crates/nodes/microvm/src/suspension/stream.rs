//! Splits QEMU's migration stream into an image of the guest's memory and a stream without that memory.
//!
//! A new QEMU maps the image and loads only the short stream, so it reads a page when the guest first uses it. QEMU can
//! save into such an image by itself only since version 9, and cannot map it. The stream is untrusted input.
//!
//! A stream has a header and then *sections*. Those of the type `ram` come first, and consist of *records*: 64 bits with a
//! page's offset and flags, the name of its RAM block unless it is that of the last record, and the content.

use crate::qemu::MEMORY_ID;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

const HEADER: &[u8; 8] = b"QEVM\0\0\0\x03";

const SECTION_START: u8 = 1;
const SECTION_PART: u8 = 2;
const SECTION_END: u8 = 3;
const SUBSECTION: u8 = 5;
const CONFIGURATION: u8 = 7;
const COMMAND: u8 = 8;
const SECTION_FOOTER: u8 = 0x7e;

const FLAG_ZERO: u64 = 0x02;
const FLAG_BLOCK_LIST: u64 = 0x04;
const FLAG_PAGE: u64 = 0x08;
const FLAG_END: u64 = 0x10;
const FLAG_SAME_BLOCK: u64 = 0x20;
const FLAG_FLUSH: u64 = 0x200;

const PAGE_BYTES: u64 = 4096;
/// The devices and ROMs of a node take less than 1 MiB.
const MAX_DEVICE_BYTES: u64 = 32 << 20;
/// Consecutive pages are written together, up to this size.
const MAX_RUN_BYTES: usize = 1 << 20;
/// The number of records between two checks for cancellation and free space.
const CHECK_INTERVAL: u64 = 4096;

/// The destinations of a stream's two parts.
pub(super) struct Output<'a> {
    memory: &'a File,
    memory_bytes: u64,
    devices: &'a mut Vec<u8>,
    /// Consecutive pages that have not been written yet, and the offset of the first.
    run: Vec<u8>,
    run_offset: u64,
}

impl<'a> Output<'a> {
    pub(super) fn new(memory: &'a File, memory_bytes: u64, devices: &'a mut Vec<u8>) -> io::Result<Self> {
        memory.set_len(memory_bytes)?;
        Ok(Self { memory, memory_bytes, devices, run: Vec::new(), run_offset: 0 })
    }

    fn add_page(&mut self, offset: u64, input: &mut impl Read) -> io::Result<()> {
        if offset != self.run_offset + self.run.len() as u64 || self.run.len() >= MAX_RUN_BYTES {
            self.flush()?;
            self.run_offset = offset;
        }
        let mut page = [0; PAGE_BYTES as usize];
        input.read_exact(&mut page)?;
        self.run.extend_from_slice(&page);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.memory.write_all_at(&self.run, self.run_offset)?;
        self.run.clear();
        Ok(())
    }
}

/// Reads the stream of a paused VM to its end. An error from `check_progress` cancels that.
pub(super) fn split(
    input: impl Read,
    output: &mut Output<'_>,
    check_progress: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    let mut splitter = Splitter { input, output, check_progress, is_in_memory: false, memory_records: 0 };
    splitter.split_ram_sections()?;
    let Splitter { input, output, .. } = splitter;
    input.take(MAX_DEVICE_BYTES).read_to_end(output.devices)?;
    if output.devices.len() as u64 >= MAX_DEVICE_BYTES {
        return Err(invalid("too much device state"));
    }
    output.flush()
}

struct Splitter<'a, 'b, R> {
    input: R,
    output: &'a mut Output<'b>,
    check_progress: &'a dyn Fn() -> io::Result<()>,
    /// Whether the last record was a page of the guest's memory, and not of a ROM.
    is_in_memory: bool,
    memory_records: u64,
}

impl<R: Read> Splitter<'_, '_, R> {
    fn split_ram_sections(&mut self) -> io::Result<()> {
        if self.copy_array()? != *HEADER {
            return Err(invalid("an unknown header"));
        }
        loop {
            match self.copy_array()? {
                [CONFIGURATION] => {
                    let length = u32::from_be_bytes(self.copy_array()?);
                    self.copy(length.into())?;
                }
                // An arm64 machine states the size of its pages.
                [SUBSECTION] => {
                    let name = self.read_name()?;
                    self.output.devices.extend(&name);
                    let [_version @ .., page_bits] = self.copy_array::<8>()?;
                    if name[1..] != *b"configuration/target-page-bits" || u32::from(page_bits) != PAGE_BYTES.ilog2() {
                        return Err(invalid("an unknown subsection"));
                    }
                }
                [COMMAND] => {
                    let [_, _, length @ ..] = self.copy_array::<4>()?;
                    self.copy(u16::from_be_bytes(length).into())?;
                }
                [SECTION_FOOTER] => self.copy(4)?,
                [SECTION_START] => {
                    self.copy(4)?;
                    let name = self.read_name()?;
                    if name != b"\x03ram" {
                        return Err(invalid("an unknown section"));
                    }
                    self.output.devices.extend(name);
                    // The instance and the version.
                    self.copy(8)?;
                    self.split_records()?;
                }
                [kind @ (SECTION_PART | SECTION_END)] => {
                    self.copy(4)?;
                    self.split_records()?;
                    if kind == SECTION_END {
                        return Ok(());
                    }
                }
                _ => return Err(invalid("an unknown section")),
            }
        }
    }

    fn split_records(&mut self) -> io::Result<()> {
        loop {
            let header = u64::from_be_bytes(self.read_array()?);
            let (offset, flags) = (header - header % PAGE_BYTES, header % PAGE_BYTES);
            match flags & !FLAG_SAME_BLOCK {
                FLAG_ZERO | FLAG_PAGE => self.split_page(header, offset, flags)?,
                FLAG_BLOCK_LIST => {
                    self.output.devices.extend(header.to_be_bytes());
                    self.copy_block_list(offset)?;
                }
                FLAG_END | FLAG_FLUSH => {
                    self.output.devices.extend(header.to_be_bytes());
                    self.copy(0)?;
                    if flags == FLAG_END {
                        return Ok(());
                    }
                }
                _ => return Err(invalid("an unknown record")),
            }
        }
    }

    fn split_page(&mut self, header: u64, offset: u64, flags: u64) -> io::Result<()> {
        let mut name = Vec::new();
        if flags & FLAG_SAME_BLOCK == 0 {
            name = self.read_name()?;
            self.is_in_memory = name[1..] == *MEMORY_ID.as_bytes();
        }
        let is_zero = flags & FLAG_ZERO != 0;
        if !self.is_in_memory {
            self.output.devices.extend(header.to_be_bytes().into_iter().chain(name));
            return self.copy(if is_zero { 1 } else { PAGE_BYTES });
        }
        // A paused VM sends each page once. A second record could not turn a written page back into a hole.
        self.memory_records += 1;
        if offset >= self.output.memory_bytes || self.memory_records > self.output.memory_bytes / PAGE_BYTES {
            return Err(invalid("more pages than the guest has"));
        }
        if self.memory_records.is_multiple_of(CHECK_INTERVAL) {
            (self.check_progress)()?;
        }
        if is_zero { self.read_array::<1>().map(drop) } else { self.output.add_page(offset, &mut self.input) }
    }

    /// Copies the name and the size of each RAM block.
    fn copy_block_list(&mut self, total_bytes: u64) -> io::Result<()> {
        let (mut listed_bytes, mut has_memory) = (0_u64, false);
        while listed_bytes < total_bytes {
            let name = self.read_name()?;
            self.output.devices.extend(&name);
            let block_bytes = u64::from_be_bytes(self.copy_array()?);
            has_memory |= name[1..] == *MEMORY_ID.as_bytes() && block_bytes == self.output.memory_bytes;
            listed_bytes = listed_bytes.saturating_add(block_bytes);
        }
        if has_memory { Ok(()) } else { Err(invalid("no block with the guest's memory")) }
    }

    /// Reads a name, and returns it with the byte that gives its length.
    fn read_name(&mut self) -> io::Result<Vec<u8>> {
        let [length] = self.read_array()?;
        let mut name = vec![length; usize::from(length) + 1];
        self.input.read_exact(&mut name[1..])?;
        Ok(name)
    }

    fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn copy_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.copy(N as u64)?;
        Ok(*self.output.devices.last_chunk().expect("the bytes were just copied"))
    }

    /// Copies bytes to the device stream, and enforces its size limit.
    fn copy(&mut self, count: u64) -> io::Result<()> {
        if self.output.devices.len() as u64 + count >= MAX_DEVICE_BYTES {
            return Err(invalid("too much device state"));
        }
        let copied = self.input.by_ref().take(count).read_to_end(self.output.devices)?;
        if copied as u64 == count { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

fn invalid(content: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("QEMU's migration stream has {content}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MEMORY_BYTES: u64 = 3 * PAGE_BYTES;

    fn record(header: u64, block: &str, content: &[u8]) -> Vec<u8> {
        let name = if block.is_empty() { Vec::new() } else { [&[block.len() as u8], block.as_bytes()].concat() };
        [&header.to_be_bytes()[..], &name, content].concat()
    }

    /// A stream with these page records, followed by device state.
    fn stream(pages: &[&[u8]]) -> Vec<u8> {
        let blocks = [&MEMORY_BYTES.to_be_bytes()[..], b"\x03rom", &PAGE_BYTES.to_be_bytes()].concat();
        let block_list = record((MEMORY_BYTES + PAGE_BYTES) | FLAG_BLOCK_LIST, MEMORY_ID, &blocks);
        let (end, footer) = (FLAG_END.to_be_bytes(), b"\x7e\0\0\0\x02");
        let start: [&[u8]; 6] =
            [HEADER, b"\x07\0\0\0\x03q35", b"\x01\0\0\0\x02\x03ram\0\0\0\0\0\0\0\x04", &block_list, &end, footer];
        [&start[..], &[b"\x03\0\0\0\x02"], pages, &[&end, footer, b"devices"]].concat().concat()
    }

    fn run(stream: &[u8]) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let (mut file, mut devices, mut memory) = (tempfile::tempfile()?, Vec::new(), Vec::new());
        split(stream, &mut Output::new(&file, MEMORY_BYTES, &mut devices)?, &|| Ok(()))?;
        file.read_to_end(&mut memory)?;
        Ok((memory, devices))
    }

    #[test]
    fn only_the_guests_memory_leaves_the_stream() {
        let first = record(FLAG_PAGE, MEMORY_ID, &[1; 4096]);
        let zero = record(PAGE_BYTES | FLAG_ZERO | FLAG_SAME_BLOCK, "", &[0]);
        let last = record((2 * PAGE_BYTES) | FLAG_PAGE | FLAG_SAME_BLOCK, "", &[3; 4096]);
        let rom = record(FLAG_PAGE, "rom", &[9; 4096]);
        let (memory, devices) = run(&stream(&[&first, &zero, &last, &rom])).unwrap();
        assert_eq!(memory, [[1; 4096], [0; 4096], [3; 4096]].concat());
        assert_eq!(devices, stream(&[&rom]));
    }

    #[test]
    fn invalid_streams_are_refused() {
        let zero = record(FLAG_ZERO, MEMORY_ID, &[0]);
        let outside = record(MEMORY_BYTES | FLAG_PAGE, MEMORY_ID, &[1; 4096]);
        let huge_configuration = [&HEADER[..], b"\x07\xff\xff\xff\xff"].concat();
        for input in
            [stream(&[&outside]), stream(&[&zero[..]; 4]), stream(&[&record(0x40, "", &[])]), huge_configuration]
        {
            assert_eq!(run(&input).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        let complete = stream(&[&zero]);
        let ram_bytes = complete.len() - b"\x7e\0\0\0\x02devices".len();
        assert!((0..ram_bytes).all(|length| run(&complete[..length]).is_err()));
    }
}
