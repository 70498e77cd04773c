use super::*;
use crate::provider::Provider;
use async_trait::async_trait;
use serde_json::json;

/// A vault whose secrets are the fields of a JSON object.
struct FakeVault(Value);

#[async_trait]
impl Provider for FakeVault {
    async fn check(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    async fn read(&mut self, key: &str, _: Option<u64>) -> Result<Option<RemoteSecret>, Failure> {
        Ok(self.0[key].as_object().map(|fields| RemoteSecret {
            fields: fields.iter().map(|(name, value)| (name.clone(), Field::Json(value.clone()))).collect(),
            tags: BTreeMap::from([("path".to_owned(), key.to_owned())]),
        }))
    }

    async fn list(&mut self, directory: &str) -> Result<Vec<String>, Failure> {
        Ok(self.0.as_object().unwrap().keys().filter(|key| key.starts_with(directory)).cloned().collect())
    }
}

async fn data(mut spec: Value) -> Result<Value, String> {
    let mut vault = FakeVault(json!({
        "app/db": {"user": "shop", "port": 5432},
        "app/mail": {"a.b": "dotted", "a": {"b": "hidden", "list": [{"c": true}]}, "encoded": "aGk/Pw=="},
        "twins": {"a/b": "1", "a:b": "2"},
    }));
    spec["secretStoreRef"] = json!({"name": "vault"});
    let spec = Spec::parse(&spec).unwrap();
    let store = spec.stores().pop_first().unwrap().clone();
    let fetched = Fetched::read_all(&spec, &store, &mut vault).await.map_err(|failure| failure.message)?;
    let content = assemble(&spec, &ObjectMeta::default(), &BTreeMap::from([(store, fetched)]));
    let data = content.map_err(|failure| failure.message)?.data;
    Ok(data.into_iter().map(|(key, value)| (key, String::from_utf8(value).unwrap())).collect())
}

fn single(reference: Value) -> Value {
    json!({"data": [{"secretKey": "k", "remoteRef": reference}]})
}

#[tokio::test]
async fn entries_select_and_rename_values() {
    let db = r#"{"port":5432,"user":"shop"}"#;
    let extract = json!({"extract": {"key": "app/db"}});
    let rewrite = json!([
        {"regexp": {"source": "^(.*)$", "target": "db_${1}"}},
        {"transform": {"template": "{{ .value | upper }}"}},
    ]);
    let template = |policy| json!({"template": {"mergePolicy": policy, "data": {"url": "{{ .user }}:{{ .port }}"}}});
    for (spec, expected) in [
        (single(json!({"key": "app/db"})), json!({"k": db})),
        (single(json!({"key": "app/mail", "property": "a.b"})), json!({"k": "dotted"})),
        (single(json!({"key": "app/mail", "property": "a.list.0.c"})), json!({"k": "true"})),
        (single(json!({"key": "app/mail", "property": "encoded", "decodingStrategy": "Base64"})), json!({"k": "hi??"})),
        (single(json!({"key": "app/mail", "property": "a.b", "decodingStrategy": "Auto"})), json!({"k": "dotted"})),
        (json!({"dataFrom": [{"extract": {"key": "app/mail", "property": "a.list.0"}}]}), json!({"c": "true"})),
        (
            json!({"dataFrom": [{"extract": {"key": "app/db"}, "rewrite": rewrite}]}),
            json!({"DB_USER": "shop", "DB_PORT": "5432"}),
        ),
        (json!({"dataFrom": [{"find": {"path": "app", "name": {"regexp": "b$"}}}]}), json!({"app_db": db})),
        (
            json!({"dataFrom": [{"find": {"tags": {"path": "app/db"}, "conversionStrategy": "Unicode"}}]}),
            json!({"app_U002f_db": db}),
        ),
        (
            json!({"dataFrom": [extract], "data": [{"secretKey": "user", "remoteRef": {"key": "twins", "property": "a/b"}}]}),
            json!({"user": "1", "port": "5432"}),
        ),
        (json!({"dataFrom": [extract], "target": template("Replace")}), json!({"url": "shop:5432"})),
        (
            json!({"dataFrom": [extract], "target": template("Merge")}),
            json!({"url": "shop:5432", "user": "shop", "port": "5432"}),
        ),
        (json!({"dataFrom": [{"extract": {"key": "gone"}}], "target": {"deletionPolicy": "Merge"}}), json!({})),
    ] {
        assert_eq!(data(spec.clone()).await, Ok(expected), "{spec}");
    }
}

#[tokio::test]
async fn errors_name_the_entry() {
    let grow = json!({"regexp": {"source": "", "target": "x".repeat(500)}});
    for (spec, expected) in [
        (single(json!({"key": "gone"})), r#"spec.data[0]: the secret "gone" does not exist"#),
        (single(json!({"key": "app/db", "property": "x"})), r#"has no property "x""#),
        (single(json!({"key": "app/db", "version": "latest"})), "is not a number"),
        (single(json!({"key": "app/db", "decodingStrategy": "Base64"})), "does not match its decodingStrategy"),
        (json!({"dataFrom": [{"extract": {"key": "twins"}}]}), r#"spec.dataFrom[0]: two values have the key "a_b""#),
        (json!({"dataFrom": [{"extract": {"key": "app/db", "property": "user"}}]}), "is not a JSON object"),
        (json!({"dataFrom": [{"extract": {"key": "app/db"}, "rewrite": [grow]}]}), "keys of at most 512 bytes"),
        (json!({"dataFrom": [{"find": {"name": {"regexp": "("}}}]}), "is invalid or too large"),
    ] {
        let message = data(spec.clone()).await.unwrap_err();
        assert!(message.contains(expected), "{spec}: {message}");
    }
}

#[tokio::test]
async fn binary_annotations_and_keys_are_refused() {
    let binary = r#"{{ "/w==" | b64dec }}"#;
    let target = json!({"template": {"metadata": {"annotations": {"a": binary}}}});
    for spec in [
        json!({"dataFrom": [{"extract": {"key": "app/db"}}], "target": target}),
        json!({"dataFrom": [{"extract": {"key": "app/db"}, "rewrite": [{"transform": {"template": binary}}]}]}),
    ] {
        let message = data(spec).await.unwrap_err();
        assert!(message.contains("is not UTF-8"), "{message}");
    }
}
