//! Tests the loader with files from the `openssl` command.

use super::*;
use crate::certificates::server_config;
use std::process::Command;

/// Shell functions. `ec CURVE` writes the file `key`, `sign` writes its certificate `crt`, and `convert` filters `key`.
const FUNCTIONS: &str = r#"
ec() { openssl ecparam -genkey -name "$@" -out key; }
sign() { openssl req -x509 -key key -subj /CN=test -out crt "$@"; }
convert() { "$@" < key > new; mv new key; }
"#;

fn load(script: &str) -> Result<Arc<CertifiedKey>, FileError> {
    let directory = test_support::tempdir();
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(format!("{FUNCTIONS}{script}")).current_dir(directory.path());
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    read(&directory.path().join("crt"), &directory.path().join("key"))
}

#[tokio::test]
async fn the_encodings_that_kubectl_accepts_are_served() {
    for script in [
        // OpenSSL 3.0 writes X.509 version 1 here.
        "openssl genrsa -out key 2048; openssl req -new -key key -subj /CN=test | openssl x509 -req -key key -out crt",
        "openssl genrsa -traditional -out key 2048; sign",
        "openssl genpkey -algorithm ed25519 -out key; sign",
        "ec prime256v1; sign -addext 1.2.3.4=critical,ASN1:NULL",
        "ec secp384r1; sign; cat key >> crt; cp crt key",
        "ec secp384r1; sign; convert openssl ec -no_public",
        "ec prime256v1; sign; convert openssl ec -no_public; convert openssl pkcs8 -topk8 -nocrypt",
        "ec prime256v1; sign; convert sed 's/EC PRIVATE/PRIVATE/'",
        "ec prime256v1; sign; convert sed 's/EC PRIVATE/ECDSA PRIVATE/'",
    ] {
        let config = Arc::new(server_config(load(script).expect(script)));
        let (near, far) = tokio::io::duplex(16 << 10);
        let accepting = tls::accept(Some(config), far, test_support::WAIT_TIMEOUT);
        let (client, server) = tokio::join!(tls::connect(tls::unverified_client(), "a.test", near), accepting);
        assert!(client.is_ok() && server.is_ok(), "{script}");
    }
}

#[test]
fn an_error_names_the_file_and_the_cause() {
    for (script, expected) in [
        ("ec secp521r1; sign", "ECDSA P-521; issue the certificate for a new key"),
        ("ec secp224r1; sign", "a curve other than"),
        ("ec prime256v1 -param_enc explicit; sign", "explicit parameters"),
        ("openssl genrsa -out key 1024; sign", "RSA with 1024 bits"),
        ("openssl genrsa -3 -out key 2048; sign", "public exponent 3 "),
        ("openssl genrsa -primes 3 -out key 2048; sign", "more than two primes"),
        ("openssl genpkey -algorithm ed448 -out key; sign", "Ed448"),
        ("ec prime256v1; sign; convert openssl pkey -aes128 -passout pass:test", "is encrypted"),
        ("ec prime256v1; sign; convert openssl ec -aes128 -passout pass:test", "is encrypted"),
        ("ec prime256v1; sign; ec prime256v1", "does not match"),
        ("ec prime256v1; sign; ec prime256v1; convert openssl ec -no_public", "does not match"),
        ("ec prime256v1 -noout; sign; convert sed 3d", "key: the private key is malformed"),
        ("ec prime256v1; sign; cp crt key", "key: there is no private key"),
        ("ec prime256v1; sign -outform DER", "crt: there is no certificate"),
        ("ec prime256v1; sign; sed -i 3d crt", "crt: a certificate of the chain is malformed"),
    ] {
        let message = load(script).expect_err(script).to_string();
        assert!(message.contains(expected), "{script}: {message}");
    }
}

#[test]
fn a_certificate_with_an_unknown_critical_extension_covers_its_names() {
    let names = "subjectAltName=DNS:a.test,DNS:*.b.test,DNS:*.test,IP:127.0.0.1";
    let loaded = load(&format!("ec prime256v1; sign -addext 1.2.3.4=critical,ASN1:NULL -addext '{names}'")).unwrap();
    for host in ["a.test", "A.test.", "x.b.test", "127.0.0.1"] {
        assert!(covers(&loaded.cert[0], host), "{host}");
    }
    for host in ["test", "b.test", "x.a.test", "x.y.b.test", "127.0.0.2"] {
        assert!(!covers(&loaded.cert[0], host), "{host}");
    }
}
