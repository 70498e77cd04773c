//! Evaluates OAuth scopes, such as `repo:com.example.note?action=create`. Unknown scopes grant nothing.
//!
//! Scopes cover writing records, uploading blobs, and obtaining service tokens for one method (`lxm`) of another
//! service (`aud`).

/// An operation that needs a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Writing a record.
    Repo {
        /// The NSID of the collection.
        collection: &'a str,
        /// `create`, `update` or `delete`.
        action: &'a str,
    },
    /// Obtaining a service-auth token.
    Rpc {
        /// The NSID of the method, or `*` for a token without `lxm`.
        method: &'a str,
        /// The DID of the service.
        audience: &'a str,
    },
    /// Uploading a blob of this media type.
    Blob(&'a str),
}

impl Permission<'_> {
    /// Whether one of the space-separated `scopes` grants the permission.
    pub fn is_granted_by(self, scopes: &str) -> bool {
        scopes.split(' ').filter_map(Scope::parse).any(|scope| scope.grants(self))
    }
}

impl std::fmt::Display for Permission<'_> {
    /// Writes the narrowest scope that grants the permission.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Repo { collection, action } => write!(f, "repo:{collection}?action={action}"),
            Self::Rpc { method, audience } => {
                write!(f, "rpc:{method}?aud={}", audience.replace('%', "%25").replace('#', "%23"))
            }
            Self::Blob(media_type) => write!(f, "blob:{media_type}"),
        }
    }
}

/// Whether the space-separated `scopes` contain exactly `scope`.
pub fn includes(scopes: &str, scope: &str) -> bool {
    scopes.split(' ').any(|candidate| candidate == scope)
}

/// A parsed scope. In its lists, `*` matches every value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `atproto`: identifies the account and grants nothing else.
    Atproto,
    /// `transition:generic`: grants every [`Permission`].
    Generic,
    /// Grants record writes.
    Repo {
        /// The NSIDs of the collections.
        collections: Vec<String>,
        /// The permitted actions.
        actions: Vec<String>,
    },
    /// Grants service-auth tokens.
    Rpc {
        /// The NSIDs of the methods.
        methods: Vec<String>,
        /// The DID of the service, or `*`.
        audience: String,
    },
    /// Grants blob uploads for media types such as `image/*`.
    Blob(Vec<String>),
}

impl Scope {
    /// Parses one scope. Returns `None` if it is unknown or malformed.
    pub fn parse(text: &str) -> Option<Self> {
        const ACTIONS: [&str; 3] = ["create", "update", "delete"];
        let (head, query) = text.split_once('?').unwrap_or((text, ""));
        let (resource, positional) =
            head.split_once(':').map_or((head, None), |(resource, value)| (resource, Some(value)));
        let mut params: Vec<(String, String)> = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let mut take = |name: &str| -> Vec<String> {
            params.extract_if(.., |(key, _)| key == name).map(|(_, value)| value).collect()
        };
        // The main parameter is either positional or named.
        let or_positional = |named: Vec<String>| match positional {
            Some(value) => named.is_empty().then(|| vec![value.to_owned()]),
            None => (!named.is_empty()).then_some(named),
        };
        let scope = match resource {
            _ if text == "atproto" => Self::Atproto,
            _ if text == "transition:generic" => Self::Generic,
            "repo" => {
                let actions = take("action");
                if actions.iter().any(|action| !ACTIONS.contains(&action.as_str())) {
                    return None;
                }
                let actions = if actions.is_empty() { ACTIONS.map(String::from).into() } else { actions };
                Self::Repo { collections: or_positional(take("collection"))?, actions }
            }
            "rpc" => {
                let [audience]: [String; 1] = take("aud").try_into().ok()?;
                let methods = or_positional(take("lxm"))?;
                // The specification forbids a wildcard in both.
                if audience == "*" && methods.iter().any(|method| method == "*") {
                    return None;
                }
                Self::Rpc { methods, audience }
            }
            "blob" => Self::Blob(or_positional(take("accept"))?),
            _ => return None,
        };
        params.is_empty().then_some(scope)
    }

    fn grants(&self, permission: Permission<'_>) -> bool {
        let covers =
            |patterns: &[String], value: &str| patterns.iter().any(|pattern| pattern == "*" || pattern == value);
        match (self, permission) {
            (Self::Generic, _) => true,
            (Self::Repo { collections, actions }, Permission::Repo { collection, action }) => {
                covers(collections, collection) && covers(actions, action)
            }
            (Self::Rpc { methods, audience: granted }, Permission::Rpc { method, audience }) => {
                covers(methods, method) && (granted == "*" || granted == audience)
            }
            (Self::Blob(patterns), Permission::Blob(media_type)) => {
                patterns.iter().any(|pattern| match pattern.strip_suffix("/*") {
                    Some(top_level) => top_level == "*" || media_type.split('/').next() == Some(top_level),
                    None => pattern == media_type,
                })
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_grant_only_the_permissions_they_name() {
        for (permission, granting, other) in [
            (
                Permission::Repo { collection: "a.b.c", action: "update" },
                "transition:generic repo:* repo:a.b.c repo?collection=a.b.c&action=create&action=update",
                "atproto repo repo:a.b.* repo:a.b.d repo:a.b.c?action=create repo:a.b.c?actions=create",
            ),
            (
                Permission::Rpc { method: "a.b.c", audience: "did:web:a.test#s" },
                "rpc:a.b.c?aud=* rpc:*?aud=did:web:a.test%23s rpc?lxm=a.b.d&lxm=a.b.c&aud=*",
                "rpc:a.b.c rpc:*?aud=* rpc:a.b.c?aud=did:web:b.test%23s repo:*",
            ),
            (
                Permission::Blob("image/png"),
                "blob:*/* blob:image/* blob?accept=image/png",
                "blob blob:text/* blob:im/*",
            ),
        ] {
            for scope in granting.split(' ') {
                assert!(permission.is_granted_by(scope), "{scope}");
            }
            assert!(permission.is_granted_by(&permission.to_string()), "{permission}");
            assert!(!permission.is_granted_by(other), "{other}");
        }
    }
}
