//! Tests the encryption of messages for public records.

use crate::support::assert_error;
use atproto::Secret;
use market_protocol::ErrorKind::InvalidRequest;
use market_protocol::sealing::{Identity, MAX_CIPHERTEXT_BYTES, check_recipient, seal};

// The reference implementation, age 1.1.1, generated this key and this message.
const IDENTITY: &str = "AGE-SECRET-KEY-1YZ6R7XFRK4S396X0W9MJCA7Z47J6TS74FMF07J4C6S97JJQJW3RSMFAUTS";
const RECIPIENT: &str = "age1pzxmpwsn4fjzzjx4e4rty6gmshq9mvs5rj2ecp4mx6wvu68xqp5qnvc8dn";
const MESSAGE: &str = "-----BEGIN AGE ENCRYPTED FILE-----
YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBiSmkwL09lazdzUkZGV0dl
UWQ3SnZjOFhET2VodlZlWGpkQW9xbjlkdVVNCmpTcHI0KzZSOWZLOFpCWXNsSkxT
VkVMSnkzdmNMeU9YN2gzYkg2a2hMalkKLS0tIGNaN3R2UE1NNmpRQWtCa1lHeEZP
QmRlcnFxY1lwc0FDRkFvWE9tNlFTeEEKT+S9qMUZycuezG1JimWrdtOfY91Tteog
uC9ugbREo2WMjtpjBDyTTo8nsWs302AEbQyaLW+hbSedLSgtnMuHXH+TckqihQ==
-----END AGE ENCRYPTED FILE-----
";

#[test]
fn keys_and_messages_of_the_reference_implementation_are_read() {
    let identity = Identity::from_secret(&Secret::new(IDENTITY)).unwrap();
    assert_eq!((identity.recipient().as_str(), identity.to_secret().expose()), (RECIPIENT, IDENTITY));
    assert_eq!(identity.open(MESSAGE).unwrap(), b"sealed by the reference implementation");
    assert_eq!(identity.open(&seal(RECIPIENT, b"reply", 1024).unwrap()).unwrap(), b"reply");
    assert!(!format!("{identity:?}").contains(IDENTITY));

    assert_error(Identity::generate().open(MESSAGE), InvalidRequest, "sealed to another key");
    assert_error(identity.open(&MESSAGE.replace("uC9ug", "uC9uh")), InvalidRequest, "damaged");
    assert_error(identity.open("v=0"), InvalidRequest, "ASCII-armored");
    let error = identity.open_json::<u32>(&seal(RECIPIENT, br#""hunter2""#, 1024).unwrap()).unwrap_err();
    assert!(!error.message.contains("hunter2"), "{error}");
}

#[test]
fn unusable_keys_and_large_messages_are_refused() {
    let zero_point = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse("age").unwrap(), &[0; 32]).unwrap();
    for key in ["", IDENTITY, &RECIPIENT.replace("pzx", "pzz"), &zero_point] {
        assert_error(check_recipient(key), InvalidRequest, "age X25519 recipient");
    }
    assert_error(seal(RECIPIENT, &[0; 1024], 1024), InvalidRequest, "the limit is 1024");
    assert_error(seal(RECIPIENT, &[0; MAX_CIPHERTEXT_BYTES], usize::MAX), InvalidRequest, "the limit is 65536");
}
