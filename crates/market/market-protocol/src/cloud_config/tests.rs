use super::*;

fn parse(body: &str) -> CloudConfig {
    CloudConfig::parse(&format!("#cloud-config\n{body}")).unwrap()
}

#[test]
fn merging_replaces_files_and_users_and_keeps_every_command() {
    let mut config = parse(
        "write_files: [{path: /a, content: old}, {path: /b}]\nusers: [default, {name: ann, shell: sh}]\n\
         packages: [git]\nruncmd: [date]\nca_certs: {trusted: [one]}\nhostname: old",
    );
    config.merge(parse(
        "write_files: [{path: /a, content: new}, {path: /b, append: true}]\nusers: [{name: ann, shell: bash}]\n\
         packages: ['git', jq]\nruncmd: [date]\nca_certs: {trusted: [one, two]}\nhostname: new",
    ));
    let expected = parse(
        "write_files: [{path: /a, content: new}, {path: /b}, {path: /b, append: true}]\n\
         users: [default, {name: ann, shell: bash}]\npackages: ['git', jq]\nruncmd: [date, date]\n\
         ca_certs: {trusted: [one, two]}\nhostname: new",
    );
    assert_eq!(config, expected);
}

#[test]
fn unquoted_scalars_and_tags_are_written_unchanged() {
    let text = parse("a: 0644\nb: yes\nc: '0644'\nd: !!binary |\n  aGk=\ne:\nf: []").render();
    assert_eq!(text, "#cloud-config\na: 0644\nb: yes\nc: \"0644\"\nd: !!binary \"aGk=\\n\"\ne: ~\nf: []\n");
}

#[test]
fn any_text_survives_rendering() {
    let text = "a: b # \"c\" \\ \r\n\t- \u{85}\u{7f}\u{2028}\u{feff}é\n---\n";
    let mut config = parse("runcmd: [middle]");
    config.add_file("/file", 0o600, text);
    config.append_command(&["echo", text]);
    config.prepend_command(&["first"]);
    let parsed = CloudConfig::parse(&config.render()).unwrap();
    assert_eq!(parsed, config);
    assert_eq!(parsed.file("/file"), Some(text));
    assert_eq!(parsed.list("runcmd")[1].text(), Some("middle"));
    assert_eq!(CloudConfig::parse(&CloudConfig::default().render()), Ok(CloudConfig::default()));
}

#[test]
fn flow_scalars_do_not_become_block_syntax() {
    let config = parse("{runcmd: ['>', '|a'], '>b': c, ... d: e}");
    let expected = parse("{runcmd: ['>', '|a'], '>b': c, '... d': e}");
    assert_eq!(CloudConfig::parse(&config.render()), Ok(expected));
}

#[test]
fn common_spellings_are_accepted() {
    assert_eq!(CloudConfig::parse("\u{feff}#cloud-config \r\nruncmd:\r\n"), Ok(CloudConfig::default()));
    assert_eq!(parse("---\n# nothing\n"), CloudConfig::default());
    let config = parse("write_files:\n- &base {path: /a, content: text}\n- {<<: *base, path: /b}");
    assert_eq!((config.file("/b"), config.file_paths().count()), (Some("text"), 2));
}

#[test]
fn invalid_user_data_is_explained() {
    let levels = (0..9).map(|n| format!("k{}: &k{} [{}]\n", n + 1, n + 1, format!("*k{n},").repeat(9)));
    let aliases = format!("k0: &k0 text\n{}", levels.collect::<String>());
    for (body, expected) in [
        ("- item", "must be a mapping"),
        ("a: [", "invalid YAML"),
        ("a: 1\na: 2", "repeats the key \"a\""),
        ("a: 1\n---\nb: 2", "more than one YAML document"),
        ("a: !include x", "unsupported YAML tag"),
        ("a: &a [*a]", "refers to itself"),
        ("a: 1\n\0b: 2", "NUL"),
        ("runcmd: date", "runcmd must be a list"),
        ("runcmd:\n- echo a: b", "runcmd[0] must be text"),
        ("write_files: [{content: x}]", "write_files[0] needs a path"),
        (&format!("a: {}{}", "[".repeat(40), "]".repeat(40)), "nested more than 32"),
        (&aliases, "too many YAML nodes"),
        (&"#".repeat(MAX_BYTES), "larger than 256 KiB"),
    ] {
        let error = CloudConfig::parse(&format!("#cloud-config\n{body}")).unwrap_err();
        assert!(error.message.contains(expected), "{expected}: {error}");
    }
    for text in ["", "#!/bin/sh\ndate", "#cloud-config-archive\n[]"] {
        assert!(CloudConfig::parse(text).unwrap_err().message.contains("first line must be #cloud-config"));
    }
}
