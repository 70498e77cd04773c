//! Encodes, parses and filters CRI log lines.

use jiff::Timestamp;

/// Which stream of a process a line came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Returns the start of a log line. It costs more than the rest, so the lines of one chunk share it.
pub(super) fn line_prefix(time: Timestamp, stream: Stream) -> String {
    format!("{time:.9} {} ", stream.name())
}

/// Appends a log line. `ends_line` is true if the text ended with a newline.
pub(super) fn write_line(out: &mut Vec<u8>, prefix: &str, ends_line: bool, text: &[u8]) {
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(if ends_line { b"F " } else { b"P " });
    out.extend_from_slice(text);
    out.push(b'\n');
}

/// A parsed line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line<'a> {
    time_text: &'a [u8],
    pub(super) time: Timestamp,
    pub(super) stream: Stream,
    pub(super) ends_line: bool,
    pub(super) text: &'a [u8],
}

/// Parses a line without its newline. Returns `None` if it is malformed.
pub(super) fn parse_line(line: &[u8]) -> Option<Line<'_>> {
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let time_text = parts.next()?;
    let time = std::str::from_utf8(time_text).ok()?.parse().ok()?;
    let stream = match parts.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    let ends_line = match parts.next()? {
        b"F" => true,
        b"P" => false,
        _ => return None,
    };
    Some(Line { time_text, time, stream, ends_line, text: parts.next()? })
}

/// Selects and formats log lines.
#[derive(Debug, Clone, Default)]
pub(super) struct Filter {
    pub(super) since: Option<Timestamp>,
    pub(super) timestamps: bool,
    pub(super) stream: Option<Stream>,
    pub(super) limit_bytes: Option<u64>,
}

/// Converts arbitrary chunks of a log file to the output for a client.
pub(super) struct Formatter {
    filter: Filter,
    partial_line: Vec<u8>,
    is_mid_line: bool,
    bytes_written: u64,
}

/// Longer lines are dropped. The writer never produces them.
const MAX_LINE_BYTES: usize = 64 << 10;

impl Formatter {
    pub(super) fn new(filter: Filter) -> Self {
        Self { filter, partial_line: Vec::new(), is_mid_line: false, bytes_written: 0 }
    }

    /// Whether the byte limit has been reached.
    pub(super) fn is_limit_reached(&self) -> bool {
        self.filter.limit_bytes.is_some_and(|limit| self.bytes_written >= limit)
    }

    /// Consumes bytes of a log file and appends the formatted output to `out`.
    pub(super) fn feed(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.partial_line.len() + chunk.len() <= MAX_LINE_BYTES {
                self.partial_line.extend_from_slice(chunk);
            }
            if chunk.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial_line);
                self.format_line(line.strip_suffix(b"\n").unwrap_or(&line), out);
            }
        }
    }

    fn format_line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        let Some(line) = parse_line(line) else { return };
        if self.filter.stream.is_some_and(|stream| stream != line.stream)
            || self.filter.since.is_some_and(|since| line.time < since)
        {
            return;
        }
        if self.filter.timestamps && !self.is_mid_line {
            self.emit(line.time_text, out);
            self.emit(b" ", out);
        }
        self.emit(line.text, out);
        if line.ends_line {
            self.emit(b"\n", out);
        }
        self.is_mid_line = !line.ends_line;
    }

    fn emit(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let remaining_bytes =
            self.filter.limit_bytes.map_or(u64::MAX, |limit| limit.saturating_sub(self.bytes_written));
        let count = bytes.len().min(usize::try_from(remaining_bytes).unwrap_or(usize::MAX));
        out.extend_from_slice(&bytes[..count]);
        self.bytes_written += count as u64;
    }
}
