use super::*;

const BINARY: &[u8] = b"\xff\x00a\xf4\x8f\xbc\x81\xc3";

fn render(source: &str) -> Result<Vec<u8>, String> {
    let values: [(&str, &[u8]); 5] = [
        ("user", b"shop"),
        ("password", b"hunter2"),
        ("tls.crt", b"one\ntwo"),
        ("json", br#"{"hosts":["a","b"],"port":25}"#),
        ("binary", BINARY),
    ];
    let input = Renderer::input(&values.into_iter().map(|(key, value)| (key.to_owned(), value.to_vec())).collect());
    Renderer::new().render(source, &input).map_err(|failure| failure.message)
}

#[test]
fn templates_use_go_and_sprig_functions() {
    for (source, expected) in [
        ("plain", "plain"),
        ("{{/* nothing */}}", ""),
        ("{{ .user | upper | quote }} {{ squote .user }}", r#""SHOP" 'shop'"#),
        (r#"{{ printf "%s:%s" .user .password | b64enc }}"#, "c2hvcDpodW50ZXIy"),
        (r#"{{ index . "tls.crt" | nindent 2 }}"#, "\n  one\n  two"),
        (r#"{{ index . "absent" | default "none" }} {{ default "none" .user }}"#, "none shop"),
        (r#"{{ $c := fromJson .json }}{{ join "," $c.hosts }}:{{ $c.port }}"#, "a,b:25"),
        (r#"{{ range splitList "h" .user }}[{{ . }}]{{ end }}"#, "[s][op]"),
        (r#"{{ if eq .user "a" }}1{{ else if hasPrefix "sh" .user }}2{{ end }}"#, "2"),
        (r#"{{ dict "a" (list 1 .user) | toJson }} {{ dict "a" true | toYaml }}"#, r#"{"a":[1,"shop"]} a: true"#),
        (r#"{{ .user | replace "o" "0" | trimPrefix "s" | trimAll "p" }} {{ urlquery "a&b" }}"#, "h0 a%26b"),
    ] {
        assert_eq!(render(source), Ok(expected.into()), "{source}");
    }
}

#[test]
fn binary_values_are_unchanged() {
    assert_eq!(render("{{ .binary }}"), Ok(BINARY.to_vec()));
    assert_eq!(render("{{ .binary | b64enc | b64dec }}"), Ok(BINARY.to_vec()));
    assert_eq!(render("{{ .binary | b64enc }}"), Ok(data_encoding::BASE64.encode(BINARY).into_bytes()));
}

#[test]
fn errors_contain_no_value() {
    for (source, expected) in [
        ("{{ .absent }}", r#"no value named "absent""#),
        ("{{ .password | pkcs12key }}", "unsupported: the function pkcs12key"),
        ("{{ .password | fromJson }}", "the arguments of fromJson are invalid"),
        ("{{ printf . }}", "the arguments of printf are invalid"),
        ("{{ range .password }}{{ end }}", "the wrong type"),
        ("{{ .password.field }}", "the wrong type"),
        ("{{ if }", "template: 1:"),
    ] {
        let message = render(source).unwrap_err();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{source}: {message}");
    }
}

#[test]
fn costly_templates_are_stopped() {
    let data_limit = "the limit on the data";
    let nested_blocks = "{{ if 1 }}".repeat(1000);
    let else_chain = format!("{{{{ if 0 }}}}{}{{{{ end }}}}", "{{- else if 0 }}".repeat(1000));
    let parentheses = format!("{{{{ {} }}}}", "(".repeat(10_000));
    let padding = format!(r#"{{{{ printf "{}" 1 }}}}"#, "%65535[1]d".repeat(1000));
    for (source, expected) in [
        ("{{ range 1000000000 }}{{ end }}", "the limit on iterations"),
        ("{{ range 1000 }}{{ range 1000 }}{{ end }}{{ end }}", "the limit on iterations"),
        ("{{ $x := .user }}{{ range 100 }}{{ $x = print $x $x }}{{ end }}", data_limit),
        ("{{ $x := list }}{{ range 30 }}{{ $x = list $x $x }}{{ end }}", data_limit),
        ("{{ $x := list }}{{ range 1000 }}{{ $x = list $x }}{{ end }}", "levels deep"),
        ("{{ $x := indent 100000 .user }}{{ range 1000 }}{{ $x }}{{ end }}", data_limit),
        (r#"{{ $x := indent 100000 .user }}{{ replace " " $x $x }}"#, data_limit),
        ("{{ indent 9000000000000000000 .user }}", data_limit),
        (r#"{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}"#, "define and block"),
        (&padding, data_limit),
        (&nested_blocks, "nesting depth"),
        (&parentheses, "nesting depth"),
        (&else_chain, "else branches"),
    ] {
        let message = render(source).unwrap_err();
        assert!(message.contains(expected), "{source:.80}: {message}");
    }
}
