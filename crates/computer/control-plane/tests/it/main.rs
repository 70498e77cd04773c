//! Tests of the public API. The end-to-end test `embedding` runs the example with kubectl.

mod controllers;
mod documentation;
mod kinds;
mod lifecycle;

use control_plane::{Builder, ControlPlane, Error, Namespaced, Spec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Implements [`Spec`] for a namespaced kind Widget without a status.
macro_rules! widget_spec {
    ($type:ty) => {
        impl control_plane::Spec for $type {
            const API_VERSION: &str = "example.com/v1";
            const KIND: &str = "Widget";
            const PLURAL: &str = "widgets";
            type Scope = control_plane::Namespaced;
            type Status = ();
        }
    };
}
use widget_spec;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Widget {
    size: u32,
}

impl Spec for Widget {
    const API_VERSION: &str = "example.com/v1";
    const KIND: &str = "Widget";
    const PLURAL: &str = "widgets";
    const SHORT_NAMES: &[&str] = &["wd"];
    const COLUMNS: &[(&str, &str)] = &[("Size", ".spec.size")];
    type Scope = Namespaced;
    type Status = ();
}

fn with_widgets() -> Builder {
    ControlPlane::builder().kind::<Widget>()
}

async fn start_error(builder: Builder) -> Error {
    builder.start().await.expect_err("the start should fail")
}
