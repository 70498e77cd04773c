//! Tests of strict TOML parsing and its error messages.
//!
//! They edit valid examples of Idunn's two file formats: a `Recipe` (a repository's build instructions) and a `Binding`
//! (the operator's configuration). Errors have the form `file:line:column: field: message`, and the file is named `f`.

use super::*;
use crate::config::binding::Binding;
use crate::config::document::text::{AbsolutePath, HttpsUrl, RelativePath};
use crate::config::recipe::Recipe;
use proptest::prelude::*;

const BINDING: &str = include_str!("../../../examples/greeter/binding.toml");
const RECIPE: &str = include_str!("../../../examples/greeter/recipe.toml");

fn problems<T: Strict>(text: &str) -> Vec<String> {
    let Problems(problems) = Document::<T>::read("f", text.as_bytes()).err().unwrap_or(Problems(Vec::new()));
    problems.iter().map(ToString::to_string).collect()
}

#[test]
fn unknown_fields_are_reported_with_position_and_suggestion() {
    let text = RECIPE.replace("runner =", "runer =").replace("transport", "tranport");
    assert_eq!(
        problems::<Recipe>(&text),
        [
            "f:5:1: steps.0.runner: is missing",
            "f:7:1: steps.0.runer: unknown field (did you mean `runner`?)",
            "f:14:1: artifacts.0.runer: unknown field (did you mean `runner`?)",
            "f:19:1: service.transport: is missing",
            "f:21:1: service.tranport: unknown field (did you mean `transport`?)",
        ]
    );
}

#[test]
fn reports_all_type_and_value_errors() {
    let text = BINDING
        .replace("driver = \"nginx-http\"", "driver = \"nginx-htp\"")
        .replace("18083", "70000")
        .replace("overlap = true", "overlap = \"yes\"");
    assert_eq!(
        problems::<Binding>(&text),
        [
            "f:20:10: route.driver: unknown value (did you mean `nginx-http`?); expected one of `nginx-stream-tcp`, `nginx-http`, `l4`, `nginx-stream-udp`",
            "f:23:20: route.private_port_end: expected an integer from 1024 to 65535",
            "f:26:11: rollout.overlap: expected true or false, found a string",
        ]
    );
}

#[test]
fn errors_never_include_values() {
    let secret = "hunter2";
    let table = format!("environment = {{ DB_PASSWORD = \"{secret}\", \"{secret}-a\" = \"x\" }}");
    for broken in [
        table.clone(),
        format!("environment = {{ A = \"{secret}\n\" }}"),
        format!("environment = {{ A = \"{secret}"),
        format!("environment = {{ A = [\"{secret}\"] }}"),
        format!("environment = {{ A = {secret} }}"),
        format!("devices = [\"{secret}\"]"),
        format!("driver = \"{secret}\""),
        format!("network = \"{secret}\""),
    ] {
        let text = BINDING.replace("driver = \"systemd-transient\"", &format!("driver = \"process\"\n{broken}"));
        let messages = problems::<Binding>(&text);
        assert!(!messages.is_empty(), "{broken}");
        let output = messages.join("\n").replace(&format!("{secret}-a"), "");
        assert!(!output.contains(secret), "{broken}: {output}");
    }
}

#[test]
fn rejects_malformed_and_oversized_files() {
    assert!(problems::<Recipe>("a = 1\nb = = 2\n")[0].starts_with("f:2:"));
    let oversized = vec![b'#'; MAX_BYTES + 1];
    assert!(Document::<Recipe>::read("f", &oversized).unwrap_err().to_string().contains("bytes"));
    assert!(Document::<Recipe>::read("f", b"\xff").unwrap_err().to_string().contains("UTF-8"));
}

#[test]
fn the_committed_schemas_are_current() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("schemas");
    let should_regenerate = std::env::var_os("RENEW_SCHEMAS").is_some();
    for (name, schema) in [("recipe.json", json_schema::<Recipe>()), ("binding.json", json_schema::<Binding>())] {
        if should_regenerate {
            std::fs::write(directory.join(name), &schema).unwrap();
        }
        let committed = std::fs::read_to_string(directory.join(name)).unwrap_or_default();
        assert!(committed == schema, "schemas/{name} is outdated; run: RENEW_SCHEMAS=1 cargo test -p idunn schemas");
    }
}

#[test]
fn validates_paths_and_urls() {
    for (path, valid) in [
        ("/srv/a", true),
        ("/", false),
        ("/a/../b", false),
        ("/a//b", false),
        ("a", false),
        ("/a b", false),
        ("/a;b", false),
    ] {
        assert_eq!(path.parse::<AbsolutePath>().is_ok(), valid, "{path}");
    }
    for (path, valid) in
        [("a/b", true), (".", true), ("./a", false), ("../a", false), ("/a", false), ("a/", false), ("", false)]
    {
        assert_eq!(path.parse::<RelativePath>().is_ok(), valid, "{path}");
    }
    for (url, valid) in [
        ("https://example.org/a.tar.gz", true),
        ("http://example.org/a", false),
        ("https://me:secret@example.org/a", false),
        ("https://example.org", false),
        ("https://-x/a", false),
    ] {
        assert_eq!(url.parse::<HttpsUrl>().is_ok(), valid, "{url}");
    }
}

proptest! {
    #[test]
    fn parsing_never_panics(text in "[a-z\\[\\]\"= \n.{},0-9é]{0,200}", offset in 0..900_usize) {
        let _ = Document::<Binding>::read("f", text.as_bytes());
        let mut mutated = BINDING.to_owned();
        let offset = (0..=offset.min(mutated.len())).rev().find(|offset| mutated.is_char_boundary(*offset)).unwrap_or(0);
        mutated.insert_str(offset, &text);
        let _ = Document::<Binding>::read("f", mutated.as_bytes());
    }
}

#[test]
fn the_reference_documents_every_field() {
    fn assert_documented(schema: &serde_json::Value, page: &str) {
        for name in schema["properties"].as_object().into_iter().flat_map(|fields| fields.keys()) {
            assert!(
                ["`", ".", "]"].iter().any(|delimiter| page.contains(&format!("{name}{delimiter}"))),
                "docs/idunn lacks `{name}`"
            );
        }
        let values = schema.as_object().into_iter().flat_map(|object| object.values());
        values.chain(schema.as_array().into_iter().flatten()).for_each(|inner| assert_documented(inner, page));
    }
    for (page, schema) in [("recipe", json_schema::<Recipe>()), ("binding", json_schema::<Binding>())] {
        let page =
            std::fs::read_to_string(format!("{}/../../../docs/idunn/{page}.md", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert_documented(&serde_json::from_str(&schema).unwrap(), &page);
    }
}
