//! Registration of kinds from Rust types and manifests, and changes to their types.

use crate::{Widget, start_error, widget_spec, with_widgets};
use control_plane::k8s_openapi::api::core::v1::ResourceRequirements;
use control_plane::k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use control_plane::{ApiKind, ControlPlane, Error, Object, Patch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use test_support::{from_value, tempdir};

const MANIFEST: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties: {size: {type: integer}}
            x-kubernetes-validations: [{rule: self.size < 10, message: too large}]
";

#[tokio::test]
async fn objects_survive_a_new_field() {
    #[derive(Clone, Serialize, Deserialize, JsonSchema)]
    struct WithRequiredField {
        size: u32,
        colour: String,
    }
    widget_spec!(WithRequiredField);
    #[derive(Clone, Serialize, Deserialize, JsonSchema)]
    struct WithOptionalField {
        size: u32,
        colour: Option<String>,
    }
    widget_spec!(WithOptionalField);

    let directory = tempdir();
    let builder = || ControlPlane::builder().directory(directory.path());
    let plane = builder().kind::<Widget>().start().await.unwrap();
    let created = plane.client().create(&Object::new("default", "a", Widget { size: 3 })).await.unwrap();
    plane.shutdown().await.unwrap();

    // The second attempt shows that the first did not change the stored schema.
    for _ in 0..2 {
        let error = start_error(builder().kind::<WithRequiredField>()).await;
        assert!(matches!(&error, Error::IncompatibleKind { object, .. } if object == "default/a"), "{error:?}");
        assert!(format!("{error:?}").contains("missing field `colour`"), "{error:?}");
    }

    let plane = builder().kind::<WithOptionalField>().start().await.unwrap();
    let mut object: Object<WithOptionalField> = plane.client().get("default", "a").await.unwrap().unwrap();
    assert_eq!((&object.metadata.uid, object.spec.size, &object.spec.colour), (&created.metadata.uid, 3, &None));
    object.spec.colour = Some("red".to_owned());
    plane.client().update(&object).await.unwrap();
    plane.shutdown().await.unwrap();

    let plane = builder().kind::<WithRequiredField>().start().await.unwrap();
    let object: Object<WithRequiredField> = plane.client().get("default", "a").await.unwrap().unwrap();
    assert_eq!(object.spec.colour, "red");
    plane.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_change_that_would_hide_objects_is_refused() {
    let directory = tempdir();
    let builder = || ControlPlane::builder().directory(directory.path());
    let plane = builder().kind::<Widget>().start().await.unwrap();
    let created = plane.client().create(&Object::new("default", "a", Widget { size: 3 })).await.unwrap();
    plane.shutdown().await.unwrap();
    for (old, new, expected) in [
        ("name: v1", "name: v2", "must remain in spec.versions"),
        ("Namespaced", "Cluster", "spec.scope"),
        ("kind: Widget", "kind: Gadget", "spec.names.kind"),
    ] {
        let error = start_error(builder().crds(&MANIFEST.replace(old, new))).await;
        assert!(matches!(&error, Error::InvalidKind { reason, .. } if reason.contains(expected)), "{error:?}");
    }
    // The kind stays even if the program no longer registers it.
    let plane = builder().start().await.unwrap();
    assert_eq!(plane.client().get("default", "a").await.unwrap(), Some(created));
    plane.shutdown().await.unwrap();
}

#[tokio::test]
async fn common_rust_types_are_stored_and_validated() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
    enum Level {
        /// A documented variant.
        Low,
        High,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
    enum Source {
        Url(String),
        Inline { text: String },
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    struct Varied {
        #[serde(default)]
        count: u32,
        #[schemars(length(max = 3))]
        code: String,
        level: Option<Level>,
        #[serde(default)]
        absent: Option<Level>,
        source: Source,
        fallback: Option<Source>,
        tags: BTreeSet<String>,
        weights: BTreeMap<String, f64>,
        anything: Value,
        settings: Map<String, Value>,
        resources: Option<ResourceRequirements>,
        conditions: Vec<Condition>,
    }
    widget_spec!(Varied);

    let plane = ControlPlane::builder().kind::<Varied>().start().await.unwrap();
    let client = plane.client();
    let spec: Varied = from_value(json!({
        "code": "abc", "level": "High", "source": {"Inline": {"text": "t"}}, "tags": ["a"], "weights": {"a": 0.5},
        "anything": [{"a": {"b": 1}}], "settings": {"a": {"b": 1}}, "resources": {"limits": {"cpu": "100m"}},
        "conditions": [],
    }))
    .unwrap();
    assert_eq!(client.create(&Object::new("default", "a", spec.clone())).await.unwrap().spec, spec);
    for (field, value) in [
        ("count", json!(-1)),
        ("count", json!(1_u64 << 32)),
        ("code", json!("abcd")),
        ("level", json!("Medium")),
        ("source", json!({"Url": "u"})),
    ] {
        let patch = Patch::Merge(json!({"spec": {field: value}}));
        let error = client.patch::<Object<Varied>>("default", "a", &patch).await.unwrap_err();
        assert!(error.is_invalid() && error.to_string().contains(field), "{error:?}");
    }
    plane.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_manifest_can_have_several_crds() {
    let gadgets = MANIFEST.replace("idget", "adget");
    let plane = ControlPlane::builder().crds(&format!("---{MANIFEST}---{gadgets}---\n")).start().await.unwrap();
    let client = plane.client();
    client.create(&Object::new("default", "a", Widget { size: 9 })).await.unwrap();
    let error = client.create(&Object::new("default", "b", Widget { size: 10 })).await.unwrap_err();
    assert!(error.to_string().contains("too large"), "{error:?}");
    let kind = ApiKind { kind: "Wadget".into(), plural: "wadgets".into(), ..ApiKind::of::<Object<Widget>>() };
    client
        .dynamic(kind.clone())
        .create(
            "default",
            &json!({
                "apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "a"},
            }),
        )
        .await
        .unwrap();
    plane.shutdown().await.unwrap();
}

#[tokio::test]
async fn invalid_kinds_are_reported() {
    #[derive(Clone, Serialize, Deserialize, JsonSchema)]
    struct Tree {
        children: Vec<Tree>,
    }
    widget_spec!(Tree);
    #[derive(Clone, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "type")]
    enum Tagged {
        Square { side: u32 },
        Circle { radius: u32 },
    }
    widget_spec!(Tagged);
    #[derive(Clone, Serialize, Deserialize, JsonSchema)]
    enum Mixed {
        Point,
        Circle { radius: u32 },
    }
    widget_spec!(Mixed);

    let builder = ControlPlane::builder;
    let same_kind = MANIFEST.replace("widgets", "others");
    for (builder, expected) in [
        (builder().kind::<Tree>(), "cannot register widgets.example.com: the type is recursive"),
        (builder().kind::<Tagged>(), "the variants of an enum have conflicting schemas"),
        (builder().kind::<Mixed>(), "the variants of an enum have conflicting schemas"),
        (builder().crds(""), "invalid CRD manifest: it is empty"),
        (builder().crds(&format!("{MANIFEST}---\n[")), "invalid CRD manifest: document 2"),
        (builder().crds("apiVersion: v1\nkind: Pod"), "expected a CustomResourceDefinition"),
        (builder().crds(&MANIFEST.replace("name: widgets.example.com", "")), "metadata.name is missing"),
        (builder().crds(&MANIFEST.replace("Namespaced", "Global")), "spec.scope"),
        (builder().crds(&MANIFEST.replace("x-kubernetes-validations", "validations")), "validations"),
        (with_widgets().crds(MANIFEST), "registered twice"),
        (with_widgets().crds(&same_kind), "is already in use"),
    ] {
        let error = start_error(builder).await;
        assert!(matches!(error, Error::InvalidKind { .. } | Error::Manifest(_)), "{error:?}");
        assert!(error.to_string().contains(expected), "{error:?} lacks {expected:?}");
    }
}
