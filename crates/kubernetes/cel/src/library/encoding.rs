//! The `base64.encode` and `base64.decode` functions.

use super::Function;
use super::cost::{Cost, ResultSize};
use crate::error::Error;
use crate::value::Value;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};

pub(super) const FUNCTIONS: &[Function] = &[
    // Reuses the size estimate for quoting: twice the input, plus two.
    Function::new(&["base64.encode(bytes) -> string"], Cost::Traverse(2), |arguments, _| match arguments {
        [Value::Bytes(bytes)] => Ok(BASE64_STANDARD.encode(bytes).into()),
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::Quoted),
    Function::new(&["base64.decode(string) -> bytes"], Cost::Traverse(2), |arguments, _| match arguments {
        // Padding may be missing.
        [Value::String(text)] => BASE64_STANDARD
            .decode(&**text)
            .or_else(|_| BASE64_STANDARD_NO_PAD.decode(&**text))
            .map(|bytes| Value::Bytes(bytes.into()))
            .map_err(|message| Error::new(format!("illegal base64 data: {message}"))),
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::SameAsFirstArgument),
];
