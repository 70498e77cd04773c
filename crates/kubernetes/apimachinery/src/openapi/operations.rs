//! A model of API operations, shared by the OpenAPI v2 and v3 generators.

use crate::definition::GroupVersionKind;

/// A query parameter: name, OpenAPI type, description.
pub(super) type Parameter = (&'static str, &'static str, &'static str);

pub(super) const PRETTY: Parameter = ("pretty", "string", "If 'true', the response is indented.");
const DRY_RUN: Parameter = ("dryRun", "string", "'All' validates the request without persisting it.");
const FIELD_MANAGER: Parameter = ("fieldManager", "string", "Name of the client making the change.");
const FIELD_VALIDATION: Parameter =
    ("fieldValidation", "string", "How to handle unknown and duplicate fields: 'Ignore', 'Warn' or 'Strict'.");
const GRACE_PERIOD: Parameter =
    ("gracePeriodSeconds", "integer", "Seconds allowed for graceful termination. Zero deletes immediately.");
const ORPHAN_DEPENDENTS: Parameter = ("orphanDependents", "boolean", "Deprecated: use propagationPolicy.");
const PROPAGATION_POLICY: Parameter = ("propagationPolicy", "string", "'Orphan', 'Background' or 'Foreground'.");
const LIST_OPTIONS: [Parameter; 8] = [
    ("continue", "string", "Pagination token from the previous response."),
    ("fieldSelector", "string", "Restricts the objects by their fields."),
    ("labelSelector", "string", "Restricts the objects by their labels."),
    ("limit", "integer", "Maximum number of objects per page."),
    ("resourceVersion", "string", "The version to read at."),
    ("resourceVersionMatch", "string", "How resourceVersion is applied: 'Exact' or 'NotOlderThan'."),
    ("sendInitialEvents", "boolean", "Whether a watch starts with events for existing objects."),
    ("timeoutSeconds", "integer", "Request timeout in seconds."),
];

/// The type of an operation, which determines its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get,
    List,
    Post,
    Put,
    Patch,
    Delete,
    DeleteCollection,
    Connect,
}

impl Action {
    /// `x-kubernetes-action`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Post => "post",
            Self::Put => "put",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Connect => "connect",
        }
    }

    /// Query parameters, sorted by name as far as upstream sorts them.
    pub(super) fn parameters(self) -> Vec<Parameter> {
        match self {
            Self::Get | Self::Connect => Vec::new(),
            Self::List => {
                let mut parameters = vec![("allowWatchBookmarks", "boolean", "Whether a watch may send bookmarks.")];
                parameters.extend(LIST_OPTIONS);
                parameters.push(("watch", "boolean", "Watch for changes instead of listing."));
                parameters
            }
            Self::Post | Self::Put => vec![DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION],
            Self::Patch => vec![
                DRY_RUN,
                FIELD_MANAGER,
                FIELD_VALIDATION,
                ("force", "boolean", "Takes ownership of conflicting fields in an apply request."),
            ],
            Self::Delete => vec![DRY_RUN, GRACE_PERIOD, ORPHAN_DEPENDENTS, PROPAGATION_POLICY],
            Self::DeleteCollection => {
                let mut parameters = vec![DRY_RUN, GRACE_PERIOD, ORPHAN_DEPENDENTS, PROPAGATION_POLICY];
                parameters.extend(LIST_OPTIONS);
                parameters
            }
        }
    }

    /// HTTP status codes of a successful response.
    pub(super) fn success_codes(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Post => &[("200", "OK"), ("201", "Created"), ("202", "Accepted")],
            Self::Put | Self::Patch => &[("200", "OK"), ("201", "Created")],
            Self::Delete => &[("200", "OK"), ("202", "Accepted")],
            Self::Get | Self::List | Self::DeleteCollection | Self::Connect => &[("200", "OK")],
        }
    }
}

/// A request body.
#[derive(Clone, Debug)]
pub(super) struct Body {
    /// Name of the type.
    pub(super) component: String,
    /// Accepted media types; `*/*` if any type is parsed as JSON.
    pub(super) consumes: Vec<&'static str>,
    pub(super) required: bool,
}

/// One operation of a path.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    /// `get`, `post` ...
    pub(super) method: &'static str,
    pub(super) id: String,
    pub(super) action: Action,
    pub(super) gvk: GroupVersionKind,
    pub(super) tag: String,
    pub(super) description: String,
    pub(super) body: Option<Body>,
    /// Component name of the response; `None` for plain text.
    pub(super) response: Option<String>,
    pub(super) produces: Vec<&'static str>,
}

/// One path with its operations.
#[derive(Clone, Debug)]
pub(super) struct Path {
    pub(super) path: String,
    /// Query parameters of every operation.
    pub(super) parameters: Vec<Parameter>,
    pub(super) operations: Vec<Operation>,
}

impl Path {
    /// Names and descriptions of the parameters in the path.
    pub(super) fn path_parameters(&self) -> Vec<(&'static str, &'static str)> {
        [("name", "Name of the object."), ("namespace", "Namespace of the object.")]
            .into_iter()
            .filter(|(name, _)| self.path.contains(&format!("{{{name}}}")))
            .collect()
    }
}
