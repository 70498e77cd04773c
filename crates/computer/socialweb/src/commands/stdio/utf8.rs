//! Decodes a stream whose chunks can end inside a character.

/// Replaces invalid UTF-8 with U+FFFD.
#[derive(Default)]
pub(super) struct LossyDecoder {
    /// The invalid bytes at the end of the last chunk, at most three. The next chunk may complete them.
    pending: Vec<u8>,
}

impl LossyDecoder {
    pub(super) fn decode(&mut self, chunk: &[u8]) -> String {
        let mut bytes = [&self.pending, chunk].concat();
        let pending_len = bytes.utf8_chunks().last().map_or(0, |last| last.invalid().len());
        self.pending = bytes.split_off(bytes.len() - pending_len);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_does_not_depend_on_the_chunk_size() {
        let bytes = ["aé€𝄞".as_bytes(), b"\xff\xe2\x82z"].concat();
        for size in 1..=bytes.len() {
            let mut decoder = LossyDecoder::default();
            let text: String = bytes.chunks(size).map(|chunk| decoder.decode(chunk)).collect();
            assert_eq!(text, "aé€𝄞\u{fffd}\u{fffd}z", "{size}");
        }
    }
}
