//! Reads and writes the protobuf wire format.

/// A field's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32,
    Bytes(&'a [u8]),
}

/// Reads the fields of one message.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The next field's number and payload; `None` at the end.
    pub(crate) fn next_field(&mut self) -> Result<Option<(u32, Payload<'a>)>, &'static str> {
        let Some(tag) = self.next_varint()? else { return Ok(None) };
        let number = u32::try_from(tag >> 3).map_err(|_| "a field number is out of range")?;
        // The low three bits of a tag are the wire type: varint (0), 64-bit (1), length-delimited (2) or 32-bit (5).
        let payload = match tag & 7 {
            0 => Payload::Varint(self.next_varint()?.ok_or("unexpected end of input")?),
            1 => Payload::Fixed64(u64::from_le_bytes(self.take_array()?)),
            2 => {
                let length = self.next_varint()?.ok_or("unexpected end of input")?;
                let length = usize::try_from(length).map_err(|_| "a length is out of range")?;
                Payload::Bytes(self.take(length)?)
            }
            5 => {
                self.take_array::<4>()?;
                Payload::Fixed32
            }
            _ => return Err("unknown wire type"),
        };
        Ok(Some((number, payload)))
    }

    /// Reads a varint of at most ten bytes. Returns `None` at the end of input.
    pub(crate) fn next_varint(&mut self) -> Result<Option<u64>, &'static str> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut number = 0;
        for shift in (0..70).step_by(7) {
            let [byte] = self.take_array()?;
            number |= u64::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
            if byte & 0x80 == 0 {
                return Ok(Some(number));
            }
        }
        Err("varint is too long")
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], &'static str> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or("unexpected end of input")?;
        self.rest = rest;
        Ok(taken)
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or("unexpected end of input")?;
        self.rest = rest;
        Ok(*taken)
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends an integer or boolean field.
pub(crate) fn put_number(out: &mut Vec<u8>, field: u32, number: u64) {
    put_varint(out, u64::from(field) << 3);
    put_varint(out, number);
}

/// Appends a `double` field.
pub(crate) fn put_double(out: &mut Vec<u8>, field: u32, number: f64) {
    put_varint(out, u64::from(field) << 3 | 1);
    out.extend_from_slice(&number.to_le_bytes());
}

/// Appends a length-delimited field.
pub(crate) fn put_bytes(out: &mut Vec<u8>, field: u32, bytes: &[u8]) {
    put_varint(out, u64::from(field) << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a nested message whose content is produced by `write`.
pub(crate) fn put_nested<R>(out: &mut Vec<u8>, field: u32, write: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    put_varint(out, u64::from(field) << 3 | 2);
    let start = out.len();
    let result = write(out);
    // Append the length now that it is known, then rotate it in front of the content.
    let end = out.len();
    put_varint(out, (end - start) as u64);
    let prefix_len = out.len() - end;
    out[start..].rotate_right(prefix_len);
    result
}
