//! Reads the files that the user passes to `vm run`. No error quotes a secret.

use anyhow::{Context, Result, anyhow, bail, ensure};
use atproto::Secret;
use market_protocol::cloud_config::CloudConfig;
use rental_client::SecretFile;
use russh::keys::PublicKey;
use std::io::Read;
use std::path::Path;
use yaml_serde::Value;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads a file or pipe and passes its text to `parse`. An error names the flag and the file.
pub fn read<T>(flag: &str, path: &Path, parse: impl FnOnce(&str) -> Result<T>) -> Result<T> {
    let read_and_parse = || {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= MAX_FILE_BYTES, "the file is larger than {} MiB", MAX_FILE_BYTES >> 20);
        parse(decode(bytes)?.trim_start_matches('\u{feff}'))
    };
    read_and_parse().with_context(|| format!("cannot use {flag} {}", path.display()))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it.
fn decode(bytes: Vec<u8>) -> Result<String> {
    let to_unit = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => {
            return String::from_utf8(bytes).map_err(|error| {
                let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                anyhow!("line {} is not UTF-8; save the file as UTF-8", valid.split(|byte| *byte == b'\n').count())
            });
        }
    };
    let (pairs, rest) = bytes.as_chunks();
    let text = String::from_utf16(&pairs.iter().copied().map(to_unit).collect::<Vec<_>>());
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => anyhow::bail!("the text is not valid UTF-16; save the file as UTF-8"),
    }
}

pub(super) fn parse_user_data(text: &str) -> Result<String> {
    CloudConfig::parse(text)?;
    Ok(text.replace("\r\n", "\n"))
}

pub fn parse_password(text: &str) -> Result<Secret> {
    text.lines().next().filter(|line| !line.is_empty()).map(Secret::new).context("the first line must be the password")
}

/// Returns the keys without their comments, which often name the user and would be published.
pub(super) fn parse_public_keys(text: &str) -> Result<Vec<String>> {
    ensure!(!text.contains("PRIVATE KEY"), "this is a private key; pass the public key, whose name ends in .pub");
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let parse = |(number, line): (usize, &str)| {
        let key = line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
        ensure!(
            PublicKey::from_openssh(&key).is_ok(),
            "line {number} is not a public key such as `ssh-ed25519 AAAA...`"
        );
        Ok(key)
    };
    let keys = lines.map(parse).collect::<Result<Vec<_>>>()?;
    ensure!(!keys.is_empty(), "the file has no key");
    Ok(keys)
}

/// Parses a JSON or YAML list of secret files.
pub(super) fn parse_secrets(text: &str) -> Result<Vec<SecretFile>> {
    // YAML parsers reject some JSON, such as surrogate pairs. Both parsers' messages can quote the input.
    let document: Value = serde_json::from_str(text).or_else(|_| yaml_serde::from_str(text)).map_err(|error| {
        let place = error.location().map(|place| format!(" at line {}, column {}", place.line(), place.column()));
        anyhow!(
            "invalid JSON or YAML{}; check for tabs, non-breaking spaces, missing quotes and repeated keys",
            place.unwrap_or_default()
        )
    })?;
    let Value::Sequence(entries) = document else {
        bail!(r#"expected a list such as [{{"path": "/root/token", "value": "..."}}]"#);
    };
    let parse = |(number, entry): (usize, Value)| parse_secret(entry).with_context(|| format!("entry {number}"));
    let files = (1..).zip(entries).map(parse).collect::<Result<Vec<_>>>()?;
    SecretFile::validate_all(&files)?;
    Ok(files)
}

fn parse_secret(entry: Value) -> Result<SecretFile> {
    let Value::Mapping(mut fields) = entry else { bail!("expected a mapping with `path` and `value`") };
    // An unquoted 0600 or 1.10 would otherwise change silently.
    let mut take = |name: &str| match fields.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(anyhow!("`{name}` must be a string; put it in quotes")),
    };
    let path = take("path")?;
    let value = take("value")?;
    let mode = take("mode")?;
    ensure!(fields.is_empty(), "only the fields `path`, `value` and `mode` are allowed");
    Ok(SecretFile { path: path.context("`path` is missing")?, value: value.context("`value` is missing")?, mode })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_read_from_json_and_yaml() {
        let expected = [SecretFile { path: "/a".into(), value: "x\n😀".into(), mode: Some("0400".into()) }];
        for text in [
            r#"[{"path": "/a", "value": "x\n\ud83d\ude00", "mode": "0400"}]"#,
            "- path: /a\r\n  mode: 0400\r\n  value: |-\r\n    x\r\n    😀\r\n",
        ] {
            assert_eq!(parse_secrets(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn errors_name_the_cause_but_not_the_secret() {
        for (text, cause) in [
            ("TOKEN=7654321", "expected a list"),
            ("- {path: /a, value: 7654321}", "entry 1: `value` must be a string"),
            ("- {path: /a, value: a,7654321}", "only the fields"),
            ("- {value: '7654321'}", "`path` is missing"),
            ("- path: /a\n  value: \"7654321", "line 2"),
        ] {
            let message = format!("{:#}", parse_secrets(text).unwrap_err());
            assert!(message.contains(cause) && !message.contains("7654321"), "{text}: {message}");
        }
    }

    #[test]
    fn text_is_decoded() {
        assert_eq!(decode(b"\xff\xfea\0\xe9\0".to_vec()).unwrap(), "\u{feff}aé");
        assert!(decode(b"a\n\xe9".to_vec()).unwrap_err().to_string().starts_with("line 2 is not UTF-8"));
    }

    #[test]
    fn public_keys_lose_their_comments() {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
        assert_eq!(parse_public_keys(&format!("# laptop\r\n{key} me@laptop\r\n")).unwrap(), [key]);
        for (text, cause) in
            [("-----BEGIN OPENSSH PRIVATE KEY-----", "private key"), ("\nkey", "line 2"), ("", "no key")]
        {
            assert!(parse_public_keys(text).unwrap_err().to_string().contains(cause), "{text}");
        }
    }
}
