//! Header blocks of SPDY/3.1: name-value pairs, compressed with a preset dictionary and one window
//! for the whole connection and direction (draft-mbelshe-httpbis-spdy-00 section 2.6.10).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};

/// Maximum decompressed size of a header block. Those of a port-forward have a few dozen bytes.
const MAX_BLOCK_BYTES: usize = 16 * 1024;
/// The increment by which the decompression buffer grows.
const GROWTH_BYTES: usize = 1024;

/// Words of the dictionary that are preceded by their length.
const DICTIONARY_WORDS: &str = "\
    options head post put delete trace accept accept-charset accept-encoding accept-language \
    accept-ranges age allow authorization cache-control connection content-base content-encoding \
    content-language content-length content-location content-md5 content-range content-type date etag expect \
    expires from host if-match if-modified-since if-none-match if-range if-unmodified-since last-modified \
    location max-forwards pragma proxy-authenticate proxy-authorization range referer retry-after server te \
    trailer transfer-encoding upgrade user-agent vary via warning www-authenticate method get status 200_OK \
    version HTTP/1.1 url public set-cookie keep-alive origin";

/// The rest of the dictionary.
const DICTIONARY_TAIL: &str = "\
    100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized\
403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,\
text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

pub(super) fn dictionary() -> Vec<u8> {
    let mut dictionary = BytesMut::new();
    for word in DICTIONARY_WORDS.split_whitespace() {
        let word = word.replace('_', " ");
        dictionary.put_u32(u32::try_from(word.len()).expect("words are short"));
        dictionary.put_slice(word.as_bytes());
    }
    dictionary.put_slice(DICTIONARY_TAIL.as_bytes());
    dictionary.to_vec()
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a SPDY header block is malformed")]
pub(super) struct Malformed;

/// Decompresses the header blocks of one direction, in order.
pub(super) struct Reader(Decompress);

impl Reader {
    pub(super) fn new() -> Self {
        Self(Decompress::new(true))
    }

    /// Decodes the next block into name-value pairs.
    pub(super) fn read(&mut self, block: &[u8]) -> Result<Vec<(String, String)>, Malformed> {
        let (mut uncompressed, mut rest) = (Vec::new(), block);
        loop {
            if uncompressed.len() == uncompressed.capacity() {
                uncompressed.reserve(GROWTH_BYTES);
            }
            let (in_before, out_before) = (self.0.total_in(), uncompressed.len());
            let made_progress = match self.0.decompress_vec(rest, &mut uncompressed, FlushDecompress::Sync) {
                Ok(_) => self.0.total_in() > in_before || uncompressed.len() > out_before,
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0.set_dictionary(&dictionary()).map_err(|_| Malformed)?;
                    true
                }
                Err(_) => return Err(Malformed),
            };
            let consumed = usize::try_from(self.0.total_in() - in_before).map_err(|_| Malformed)?;
            rest = rest.get(consumed..).ok_or(Malformed)?;
            if uncompressed.len() > MAX_BLOCK_BYTES {
                return Err(Malformed);
            }
            // All input is consumed and the buffer has spare capacity, so no output is pending.
            if !uncompressed.is_empty() && rest.is_empty() && uncompressed.len() < uncompressed.capacity() {
                return parse_pairs(&uncompressed);
            }
            if !made_progress {
                return Err(Malformed);
            }
        }
    }
}

fn parse_pairs(mut uncompressed: &[u8]) -> Result<Vec<(String, String)>, Malformed> {
    fn read_string(uncompressed: &mut &[u8]) -> Result<String, Malformed> {
        let length = uncompressed.try_get_u32().map_err(|_| Malformed)? as usize;
        let (text, rest) = uncompressed.split_at_checked(length).ok_or(Malformed)?;
        *uncompressed = rest;
        String::from_utf8(text.to_vec()).map_err(|_| Malformed)
    }
    let count = uncompressed.try_get_u32().map_err(|_| Malformed)?;
    let mut pairs = Vec::new();
    for _ in 0..count {
        pairs.push((read_string(&mut uncompressed)?, read_string(&mut uncompressed)?));
    }
    Ok(pairs)
}

/// Compresses the header blocks of one direction, in order.
pub(super) struct Writer(Compress);

impl Writer {
    pub(super) fn new() -> Self {
        let mut compress = Compress::new(Compression::default(), true);
        compress.set_dictionary(&dictionary()).expect("setting a dictionary on a new stream cannot fail");
        Self(compress)
    }

    /// Encodes the next block.
    pub(super) fn write(&mut self, pairs: &[(&str, &str)]) -> Bytes {
        let mut uncompressed = BytesMut::new();
        let length = |text: &str| u32::try_from(text.len()).expect("header values are short");
        uncompressed.put_u32(u32::try_from(pairs.len()).expect("few headers"));
        for (name, value) in pairs {
            uncompressed.put_u32(length(name));
            uncompressed.put_slice(name.as_bytes());
            uncompressed.put_u32(length(value));
            uncompressed.put_slice(value.as_bytes());
        }
        let mut block = Vec::with_capacity(uncompressed.len() + 128);
        self.0
            .compress_vec(&uncompressed, &mut block, FlushCompress::Sync)
            .expect("compression into a buffer that is large enough does not fail");
        block.into()
    }
}
