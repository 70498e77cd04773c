//! Merging into existing kubeconfig files.

use super::*;
use controller_runtime::ClientCredential;

const OTHER: &str = "
clusters: [{name: work, cluster: {server: 'https://work.invalid'}}]
users: [{name: me, user: {exec: {command: login, env: [{name: PROMPT, value: 'no'}]}}}]
contexts: [{name: work, context: {cluster: work, user: me}}]
preferences: {colors: true}
";

fn generated(name: &str, port: u16) -> String {
    let credential = ClientCredential { certificate: port.to_string(), key: "key".into() };
    let url = format!("https://127.0.0.1:{port}/clusters/{name}-0123abcd");
    crate::kubeconfig::render(name, &url, "CA", "admin", &credential)
}

#[test]
fn other_entries_are_kept_even_if_they_have_the_same_name() {
    for (name, expected) in [("dev", "dev"), ("work", "work-0123abcd")] {
        let (text, context) = merge(OTHER.as_bytes(), &generated(name, 1)).unwrap();
        let before = parse(OTHER).unwrap();
        let after = parse(&text).unwrap();
        assert_eq!(context, expected);
        assert_eq!(after["current-context"], expected);
        assert_eq!(after["preferences"], before["preferences"]);
        for (list, _) in LISTS {
            assert_eq!(after[list][0], before[list][0]);
        }
        assert_eq!(after["contexts"][1]["context"]["user"], after["users"][1]["name"]);
        assert!(text.contains("value: \"no\""), "kubectl reads a plain `no` as a boolean: {text}");
        assert_eq!(merge(text.as_bytes(), &generated(name, 1)).unwrap().0, text);
    }
}

#[test]
fn a_second_merge_updates_the_address_and_keeps_the_namespace() {
    let old = generated("dev", 1).replace("    cluster: dev", "    namespace: shop\n    cluster: dev");
    let after = parse(&merge(old.as_bytes(), &generated("dev", 2)).unwrap().0).unwrap();
    let new = parse(&generated("dev", 2)).unwrap();
    assert_eq!((&after["clusters"], &after["users"]), (&new["clusters"], &new["users"]));
    assert_eq!(after["contexts"][0]["context"]["namespace"], "shop");
}

#[test]
fn windows_encodings_and_document_markers_are_read() {
    let merged = |bytes: &[u8]| parse(&merge(bytes, &generated("dev", 1)).unwrap().0).unwrap();
    let windows = format!("\u{feff}{}", OTHER.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for variant in [windows.as_bytes(), &utf16, format!("---{OTHER}---\n").as_bytes()] {
        assert_eq!(merged(variant), merged(OTHER.as_bytes()));
    }
    assert_eq!(merged(br#"{"users": [{"name": "\ud83d\ude80"}]}"#)["users"][0]["name"], "\u{1f680}");
    assert_eq!(merged(b"# empty\n"), merged(b"clusters: null\n"));
}

#[test]
fn other_files_are_not_changed_and_links_are_followed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config");
    let link = directory.path().join("link");
    for text in ["notes", "a: [", "kind: Pod", "replicas: 3", "users: 3", "users: []\n---\nusers: []"] {
        fs::write(&file, text).unwrap();
        let error = merge_into_file(&file, &generated("dev", 1)).unwrap_err();
        assert!(error.to_string().contains("was not changed"), "{text}: {error}");
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
    fs::write(&file, OTHER).unwrap();
    std::os::unix::fs::symlink(&file, &link).unwrap();
    merge_into_file(&link, &generated("dev", 1)).unwrap();
    assert!(link.is_symlink() && fs::read_to_string(&file).unwrap().contains("admin@dev"));
}

#[test]
fn a_certificate_and_an_exec_plugin_replace_each_other() {
    let plugin = serde_json::json!({"exec": {"command": "plugin"}});
    let exec = crate::kubeconfig::render_with_user("dev", "https://a.example", "CA", "admin", plugin);
    for (old, new) in [(&generated("dev", 1), &exec), (&exec, &generated("dev", 1))] {
        assert_eq!(parse(&merge(old.as_bytes(), new).unwrap().0).unwrap()["users"], parse(new).unwrap()["users"]);
    }
}

#[test]
fn the_same_cluster_name_on_a_second_gateway_gets_its_own_context() {
    for path in ["", "/clusters/root:account:ci:clusters"] {
        let [old, new] = ["a.example", "b.example"].map(|host| {
            let url = format!("https://{host}{path}");
            crate::kubeconfig::render_with_user("ci.first.test", &url, host, "owner", serde_json::json!({}))
        });
        assert_eq!(merge(old.as_bytes(), &new).unwrap().1, "ci.first.test@b.example");
    }
}
