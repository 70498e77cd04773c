//! Tests of the conversion from TOML to flags, and of its error messages.

use super::*;
use clap::{CommandFactory, FromArgMatches, Parser};
use std::net::SocketAddr;

#[derive(Debug, Default, PartialEq, Parser)]
#[command(name = "serve")]
struct Flags {
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    #[arg(long)]
    name: Vec<String>,
    #[arg(long)]
    no_prepare: bool,
    #[arg(long)]
    max_nodes: Option<u32>,
    #[arg(long, requires = "listen", conflicts_with = "no_prepare")]
    domain: Option<String>,
}

fn load(content: &[u8]) -> std::result::Result<Flags, String> {
    let matches = Config::parse(Path::new("a.toml"), content, &Flags::command()).and_then(|config| config.matches(&[]));
    Ok(Flags::from_arg_matches(&matches.map_err(|error| error.to_string())?).unwrap())
}

#[test]
fn values_become_flags() {
    let expected = Flags {
        listen: "[::1]:80".parse().ok(),
        name: vec!["a b".into(), "--no-prepare".into()],
        max_nodes: Some(1000),
        ..Flags::default()
    };
    let text = "listen = '[::1]:80' # API\nname = [\"a b\", \"--no-prepare\"]\nno-prepare = false\nmax-nodes = 1_000";
    assert_eq!(load(text.as_bytes()).unwrap(), expected);
    assert_eq!(load(format!("\u{feff}{}", text.replace('\n', "\r\n")).as_bytes()).unwrap(), expected);
    let expected = Flags { name: vec!["a".into()], no_prepare: true, max_nodes: Some(16), ..Flags::default() };
    assert_eq!(load(b"name = 'a'\nno-prepare = true\nmax-nodes = 0x10").unwrap(), expected);
    assert_eq!(load(b"").unwrap(), Flags::default());
}

#[test]
fn errors_name_the_line_and_the_fix() {
    let cases: [(&[u8], &str); 14] = [
        (b"\nmax_nodes = 1", "a.toml:2: unknown key \"max_nodes\"; did you mean `max-nodes`?"),
        (b"help = true", "a.toml:1: unknown key \"help\"; the keys are the flags in `socialweb-computer serve --help`"),
        (b"\n\nlisten = '80'", "a.toml:3: invalid value '80' for 'listen': invalid socket address"),
        (b"listen = ['a', 'b']", "a.toml:1: `listen` must be one string or number, as in listen = \"ADDRESS:PORT\""),
        (b"name = true", "a.toml:1: `name` must be one string or number"),
        (b"no-prepare = 'false'", "a.toml:1: `no-prepare` must be true or false"),
        (b"[gateway]\nlisten = 'a'", "a.toml:1: `gateway` is a table"),
        (b"state = '/srv'", "a.toml:1: `state` cannot be set in this file; pass --state to `service install`"),
        (b"name = 'a'\nname = 'b'", "a.toml:2: invalid TOML: duplicate key"),
        (b"listen = 127.0.0.1:80", "a.toml:1: invalid TOML"),
        (b"domain = 'a'", "a.toml: these keys are missing: listen"),
        (b"domain = 'a'\nno-prepare = true", "a.toml:1: the key 'domain' cannot be used with 'no-prepare'"),
        (b"\xff\xfen\0", "a.toml:1: the file is not UTF-8"),
        (b"n\0a\0", "a.toml:1: the file is not UTF-8"),
    ];
    for (content, expected) in cases {
        let message = load(content).unwrap_err();
        assert!(message.starts_with(expected), "expected {expected:?}, got {message:?}");
    }
    assert!(load("\nname =\u{a0}'a'".as_bytes()).unwrap_err().contains("Replace the character U+00A0"));
}
