//! The standard streams and the console on Windows.

use super::utf8::LossyDecoder;
use crate::platform::ENABLE_VIRTUAL_TERMINAL_PROCESSING;
use std::io::{self, Read, Write};
use winapi_util::{HandleRef, console};

const ENABLE_PROCESSED_INPUT: u32 = 0x1;
const ENABLE_LINE_INPUT: u32 = 0x2;
const ENABLE_ECHO_INPUT: u32 = 0x4;
const ENABLE_VIRTUAL_TERMINAL_INPUT: u32 = 0x200;
const DISABLE_NEWLINE_AUTO_RETURN: u32 = 0x8;
const CTRL_Z: u8 = 0x1a;

pub(super) fn read(buffer: &mut [u8]) -> io::Result<usize> {
    let count = io::stdin().read(buffer)?;
    // The standard library reports Ctrl-Z as the end of the input, even in raw mode.
    if count == 0 && console::mode(HandleRef::stdin()).is_ok_and(|mode| mode & ENABLE_LINE_INPUT == 0) {
        buffer[0] = CTRL_Z;
        return Ok(1);
    }
    Ok(count)
}

pub(super) struct Writer {
    stream: Box<dyn Write>,
    /// Set for a console, to which the standard library writes only valid UTF-8.
    decoder: Option<LossyDecoder>,
}

impl Writer {
    pub(super) fn stdout() -> Self {
        Self::new(Box::new(io::stdout()), HandleRef::stdout())
    }

    pub(super) fn stderr() -> Self {
        Self::new(Box::new(io::stderr()), HandleRef::stderr())
    }

    fn new(stream: Box<dyn Write>, handle: HandleRef) -> Self {
        let is_console = console::mode(handle).is_ok();
        let decoder = if is_console { Some(LossyDecoder::default()) } else { None };
        Self { stream, decoder }
    }

    pub(super) fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        match &mut self.decoder {
            Some(decoder) => self.stream.write_all(decoder.decode(data).as_bytes())?,
            None => self.stream.write_all(data)?,
        }
        self.stream.flush()
    }
}

pub(super) fn window_size() -> Option<(u32, u32)> {
    let handles = [HandleRef::stdout(), HandleRef::stderr()];
    let window = handles.iter().find_map(|handle| console::screen_buffer_info(handle).ok())?.window_rect();
    let columns = u32::from(window.right.abs_diff(window.left)) + 1;
    let rows = u32::from(window.bottom.abs_diff(window.top)) + 1;
    Some((columns, rows))
}

/// Passes every key, including Ctrl-C, to the process until it is dropped.
pub(crate) struct RawMode {
    original_input: u32,
    /// `None` if standard output is not a console.
    original_output: Option<u32>,
}

impl RawMode {
    /// Returns `None` if standard input is not a console.
    pub(crate) fn enter() -> Option<Self> {
        let original_input = console::mode(HandleRef::stdin()).ok()?;
        let raw = original_input & !(ENABLE_PROCESSED_INPUT | ENABLE_LINE_INPUT | ENABLE_ECHO_INPUT);
        console::set_mode(HandleRef::stdin(), raw | ENABLE_VIRTUAL_TERMINAL_INPUT).ok()?;
        let original_output = console::mode(HandleRef::stdout()).ok();
        if let Some(mode) = original_output {
            let mode = mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING | DISABLE_NEWLINE_AUTO_RETURN;
            // A console that rejects this mode still shows plain text.
            let _ = console::set_mode(HandleRef::stdout(), mode);
        }
        Some(Self { original_input, original_output })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // These fail only if the console has been closed.
        let _ = console::set_mode(HandleRef::stdin(), self.original_input);
        if let Some(mode) = self.original_output {
            let _ = console::set_mode(HandleRef::stdout(), mode);
        }
    }
}
