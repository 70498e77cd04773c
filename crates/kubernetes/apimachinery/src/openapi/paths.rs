//! Builds the OpenAPI paths and operations for a kind and its subresources.

use super::components::{Components, component_name};
use super::operations::{Action, Body, Operation, PRETTY, Parameter, Path};
use super::{index_path, meta};
use crate::definition::{ConnectSubresource, GroupVersionKind, ResourceDefinition, Scope};

const JSON: &str = "application/json";

/// Every path of a kind.
pub(super) fn build_paths(components: &Components, definition: &ResourceDefinition) -> Vec<Path> {
    let builder = PathBuilder::new(components, definition);
    let mut paths = builder.collection_paths();
    paths.push(builder.object_path());
    if definition.subresources.status {
        paths.push(builder.object_subresource_path("status", &definition.gvk, component_name(definition)));
    }
    if definition.subresources.scale.is_some() {
        let scale = GroupVersionKind { group: "autoscaling".into(), version: "v1".into(), kind: "Scale".into() };
        paths.push(builder.object_subresource_path("scale", &scale, meta::SCALE.to_owned()));
    }
    paths.extend(
        definition.subresources.connect.iter().map(|subresource| builder.connect_subresource_path(subresource)),
    );
    // Create-only kinds such as TokenReview have no per-object path.
    paths.retain(|path| !path.operations.is_empty());
    paths
}

struct PathBuilder<'a> {
    components: &'a Components,
    definition: &'a ResourceDefinition,
    component: String,
    /// Path prefix of the group-version, such as `/apis/apps/v1`.
    api_prefix: String,
    /// For example, `/apis/apps/v1/namespaces/{namespace}/deployments`.
    collection_path: String,
    /// The group-version as it appears in operation IDs, such as `AppsV1`.
    group_version_id: String,
    /// The OpenAPI tag of every operation, such as `apps_v1`.
    tag: String,
    /// The scope as it appears in operation IDs: `Namespaced`, or empty for cluster-scoped kinds.
    scope_infix: &'static str,
}

impl<'a> PathBuilder<'a> {
    fn new(components: &'a Components, definition: &'a ResourceDefinition) -> Self {
        let gvk = &definition.gvk;
        let api_prefix = format!("/{}", index_path(gvk));
        let (scope_infix, namespace_segment) = match definition.scope {
            Scope::Namespaced => ("Namespaced", "/namespaces/{namespace}"),
            Scope::Cluster => ("", ""),
        };
        let group = match gvk.group.as_str() {
            "" => "core",
            group => group.strip_suffix(".k8s.io").unwrap_or(group),
        };
        let upper_camel_group: String = group.split(['.', '-']).map(capitalized).collect();
        let lower_camel_group: String = group
            .split(['.', '-'])
            .enumerate()
            .map(|(n, word)| if n == 0 { word.to_owned() } else { capitalized(word) })
            .collect();
        Self {
            components,
            definition,
            component: component_name(definition),
            collection_path: format!("{api_prefix}{namespace_segment}/{}", definition.names.plural),
            api_prefix,
            group_version_id: format!("{upper_camel_group}{}", capitalized(&gvk.version)),
            tag: format!("{lower_camel_group}_{}", gvk.version),
            scope_infix,
        }
    }

    fn supports_verb(&self, verb: &str) -> bool {
        self.definition.verbs.iter().any(|known| known == verb)
    }

    fn kind(&self) -> &str {
        &self.definition.gvk.kind
    }

    /// Returns the collection path and, for namespaced kinds, the all-namespaces path.
    fn collection_paths(&self) -> Vec<Path> {
        let kind = self.kind();
        let mut operations = Vec::new();
        if self.supports_verb("list") {
            operations.push(self.list_operation(format!("list{}{}{kind}", self.group_version_id, self.scope_infix)));
        }
        if self.supports_verb("create") {
            operations.push(self.write_operation(
                "post",
                Action::Post,
                format!("create{}{}{kind}", self.group_version_id, self.scope_infix),
            ));
        }
        if self.supports_verb("deletecollection") {
            let id = format!("delete{}Collection{}{kind}", self.group_version_id, self.scope_infix);
            let mut operation = self.operation("delete", Action::DeleteCollection, id, Some(meta::STATUS.to_owned()));
            operation.body = Some(delete_options());
            operations.push(operation);
        }
        let mut paths = vec![Path { path: self.collection_path.clone(), parameters: vec![PRETTY], operations }];
        if self.supports_verb("list") && self.definition.scope == Scope::Namespaced {
            let operation = self.list_operation(format!("list{}{kind}ForAllNamespaces", self.group_version_id));
            let path = format!("{}/{}", self.api_prefix, self.definition.names.plural);
            paths.push(Path { path, parameters: vec![PRETTY], operations: vec![operation] });
        }
        paths
    }

    fn object_path(&self) -> Path {
        let id = |verb: &str| format!("{verb}{}{}{}", self.group_version_id, self.scope_infix, self.kind());
        let mut operations = Vec::new();
        if self.supports_verb("get") {
            operations.push(self.operation("get", Action::Get, id("read"), Some(self.component.clone())));
        }
        if self.supports_verb("update") {
            operations.push(self.write_operation("put", Action::Put, id("replace")));
        }
        if self.supports_verb("patch") {
            operations.push(self.patch_operation(id("patch"), &self.definition.gvk, self.component.clone()));
        }
        if self.supports_verb("delete") {
            let mut operation = self.operation("delete", Action::Delete, id("delete"), Some(meta::STATUS.to_owned()));
            operation.body = Some(delete_options());
            operations.push(operation);
        }
        Path { path: format!("{}/{{name}}", self.collection_path), parameters: vec![PRETTY], operations }
    }

    /// A subresource that is read, replaced and patched like an object.
    fn object_subresource_path(&self, name: &str, gvk: &GroupVersionKind, component: String) -> Path {
        let id = |verb: &str| self.subresource_id(verb, name);
        let mut get = self.operation("get", Action::Get, id("read"), Some(component.clone()));
        let mut put = self.operation("put", Action::Put, id("replace"), Some(component.clone()));
        put.body = Some(Body { component: component.clone(), consumes: vec!["*/*"], required: true });
        let mut patch = self.patch_operation(id("patch"), gvk, component);
        for operation in [&mut get, &mut put, &mut patch] {
            operation.gvk = gvk.clone();
            operation.description = format!("{} of {}", name, operation.description);
        }
        Path {
            path: format!("{}/{{name}}/{name}", self.collection_path),
            parameters: vec![PRETTY],
            operations: vec![get, put, patch],
        }
    }

    /// Returns the path of a subresource other than `status` and `scale`.
    fn connect_subresource_path(&self, subresource: &ConnectSubresource) -> Path {
        let ConnectSubresource { name, kind, verbs } = subresource;
        // Streaming subresources have a kind such as `PodExecOptions`.
        let is_streaming = kind.kind.ends_with("Options");
        // A read-only subresource with its parent's kind, such as `pods/log`.
        let returns_plain_text = !is_streaming
            && verbs.len() == 1
            && verbs.first().is_some_and(|verb| verb == "get")
            && *kind == self.definition.gvk;
        let body_component = self.component_of(kind);
        let mut operations = Vec::new();
        for verb in verbs {
            let (method, action, id_verb) = match verb.as_str() {
                "get" => ("get", Action::Get, "read"),
                "create" => ("post", Action::Post, "create"),
                "update" => ("put", Action::Put, "replace"),
                "patch" => ("patch", Action::Patch, "patch"),
                "delete" => ("delete", Action::Delete, "delete"),
                _ => continue,
            };
            let mut operation = if is_streaming {
                let id = self.subresource_id(&format!("connect{{}}{}", capitalized(method)), name);
                let mut operation = self.operation(method, Action::Connect, id, None);
                operation.produces = vec!["*/*"];
                operation
            } else if returns_plain_text {
                let mut operation = self.operation(method, action, self.subresource_id(id_verb, name), None);
                operation.produces = vec!["text/plain"];
                operation
            } else if action == Action::Patch {
                self.patch_operation(self.subresource_id(id_verb, name), kind, body_component.clone())
            } else {
                let mut operation =
                    self.operation(method, action, self.subresource_id(id_verb, name), Some(body_component.clone()));
                if matches!(action, Action::Post | Action::Put) {
                    operation.body =
                        Some(Body { component: body_component.clone(), consumes: vec!["*/*"], required: true });
                }
                operation
            };
            operation.gvk = kind.clone();
            operations.push(operation);
        }
        let mut parameters = connect_parameters(if returns_plain_text { name } else { &kind.kind });
        if !is_streaming {
            parameters.push(PRETTY);
        }
        Path { path: format!("{}/{{name}}/{name}", self.collection_path), parameters, operations }
    }

    /// Builds an operation ID such as `readAppsV1NamespacedDeploymentScale`. A `{}` in `verb` marks the position of the
    /// group, as in `connectCoreV1GetNamespacedPodExec`.
    fn subresource_id(&self, verb: &str, name: &str) -> String {
        let suffix = format!("{}{}{}", self.scope_infix, self.kind(), capitalized(name));
        match verb.split_once("{}") {
            Some((before, after)) => format!("{before}{}{after}{suffix}", self.group_version_id),
            None => format!("{verb}{}{suffix}", self.group_version_id),
        }
    }

    /// Returns the component name of a subresource's kind.
    fn component_of(&self, gvk: &GroupVersionKind) -> String {
        if *gvk == self.definition.gvk {
            return self.component.clone();
        }
        let package = match gvk.group.split('.').next() {
            Some("") | None => "core",
            Some(first) => first,
        };
        let name = format!("io.k8s.api.{package}.{}.{}", gvk.version, gvk.kind);
        if self.components.contains(&name) { name } else { meta::PATCH.to_owned() }
    }

    fn list_operation(&self, id: String) -> Operation {
        let mut operation = self.operation("get", Action::List, id, Some(format!("{}List", self.component)));
        operation.produces.push("application/json;stream=watch");
        operation
    }

    fn write_operation(&self, method: &'static str, action: Action, id: String) -> Operation {
        let mut operation = self.operation(method, action, id, Some(self.component.clone()));
        operation.body = Some(Body { component: self.component.clone(), consumes: vec!["*/*"], required: true });
        operation
    }

    fn patch_operation(&self, id: String, gvk: &GroupVersionKind, component: String) -> Operation {
        let mut operation = self.operation("patch", Action::Patch, id, Some(component));
        operation.gvk = gvk.clone();
        let mut consumes =
            vec!["application/apply-patch+yaml", "application/json-patch+json", "application/merge-patch+json"];
        if self.definition.is_built_in() {
            consumes.push("application/strategic-merge-patch+json");
        }
        operation.body = Some(Body { component: meta::PATCH.to_owned(), consumes, required: true });
        operation
    }

    fn operation(&self, method: &'static str, action: Action, id: String, response: Option<String>) -> Operation {
        let kind = self.kind();
        let description = match action {
            Action::Get => format!("read the specified {kind}"),
            Action::List => format!("list or watch objects of kind {kind}"),
            Action::Post => format!("create a {kind}"),
            Action::Put => format!("replace the specified {kind}"),
            Action::Patch => format!("partially update the specified {kind}"),
            Action::Delete => format!("delete a {kind}"),
            Action::DeleteCollection => format!("delete collection of {kind}"),
            Action::Connect => format!("connect to the specified {kind}"),
        };
        Operation {
            method,
            id,
            action,
            gvk: self.definition.gvk.clone(),
            tag: self.tag.clone(),
            description,
            body: None,
            response,
            produces: vec![JSON],
        }
    }
}

fn delete_options() -> Body {
    Body { component: meta::DELETE_OPTIONS.to_owned(), consumes: vec!["*/*"], required: false }
}

/// Query parameters of the streaming subresources of Pods and of their log.
fn connect_parameters(kind: &str) -> Vec<Parameter> {
    let container = ("container", "string", "Container name. Optional if the Pod has only one.");
    let stream_parameters = [
        ("stderr", "boolean", "Whether to send standard error."),
        ("stdin", "boolean", "Whether to attach standard input."),
        ("stdout", "boolean", "Whether to send standard output."),
        ("tty", "boolean", "Whether the command has a terminal."),
    ];
    match kind {
        "PodExecOptions" => [("command", "string", "The command and its arguments, without a shell."), container]
            .into_iter()
            .chain(stream_parameters)
            .collect(),
        "PodAttachOptions" => [container].into_iter().chain(stream_parameters).collect(),
        "PodPortForwardOptions" => vec![("ports", "integer", "Ports to forward.")],
        "log" => vec![
            container,
            ("follow", "boolean", "Whether to stream new log lines."),
            ("limitBytes", "integer", "Maximum number of bytes to return."),
            ("previous", "boolean", "The log of the container's previous run."),
            ("sinceSeconds", "integer", "Returns only lines from the last N seconds."),
            ("sinceTime", "string", "Returns only lines logged after this time."),
            ("tailLines", "integer", "Number of lines to return from the end of the log."),
            ("timestamps", "boolean", "Whether to prefix each line with a timestamp."),
        ],
        _ => Vec::new(),
    }
}

fn capitalized(word: &str) -> String {
    let mut characters = word.chars();
    characters.next().map(|first| first.to_ascii_uppercase().to_string() + characters.as_str()).unwrap_or_default()
}
