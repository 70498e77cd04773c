//! Field selectors.

use crate::status::ApiError;

/// One condition on one field.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FieldRequirement {
    /// Path such as `metadata.name`.
    pub path: String,
    /// `true` for `=`, `false` for `!=`.
    pub equal: bool,
    /// Value, unescaped.
    pub value: String,
}

/// A conjunction of field requirements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FieldSelector {
    requirements: Vec<FieldRequirement>,
}

impl FieldSelector {
    /// Parses `metadata.name=a,spec.nodeName!=b`.
    ///
    /// # Errors
    ///
    /// Returns 400 with the upstream message for invalid syntax.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let terms = split_terms(text).into_iter().filter(|term| !term.is_empty());
        let requirements = terms.map(parse_requirement).collect::<Result<_, _>>().map_err(ApiError::bad_request)?;
        Ok(Self { requirements })
    }

    /// Whether the selector matches everything.
    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty()
    }

    /// The conditions.
    pub fn requirements(&self) -> &[FieldRequirement] {
        &self.requirements
    }

    /// The paths that the selector reads.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        self.requirements.iter().map(|requirement| requirement.path.as_str())
    }

    /// Returns the value that `path` must equal, if any, for use in index lookups.
    pub fn exact(&self, path: &str) -> Option<&str> {
        self.requirements
            .iter()
            .find(|requirement| requirement.equal && requirement.path == path)
            .map(|requirement| requirement.value.as_str())
    }

    /// Rejects paths other than `metadata.name`, `metadata.namespace` and `selectable`.
    ///
    /// # Errors
    ///
    /// 400: `field label not supported: x`.
    pub fn check(&self, selectable: &[String]) -> Result<(), ApiError> {
        match self
            .fields()
            .find(|p| *p != "metadata.name" && *p != "metadata.namespace" && !selectable.iter().any(|s| s == p))
        {
            Some(path) => Err(ApiError::bad_request(format!("field label not supported: {path}"))),
            None => Ok(()),
        }
    }

    /// Whether an object satisfies every requirement. `read_field` returns the object's value at a path; an absent
    /// field counts as the empty string.
    pub fn matches(&self, mut read_field: impl FnMut(&str) -> Option<String>) -> bool {
        self.requirements.iter().all(|requirement| {
            (read_field(&requirement.path).unwrap_or_default() == requirement.value) == requirement.equal
        })
    }
}

/// Splits at commas that are not escaped.
fn split_terms(text: &str) -> Vec<&str> {
    let (mut terms, mut start, mut escaped) = (Vec::new(), 0, false);
    for (offset, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                terms.push(&text[start..offset]);
                start = offset + 1;
            }
            _ => {}
        }
    }
    terms.push(&text[start..]);
    terms
}

fn parse_requirement(term: &str) -> Result<FieldRequirement, String> {
    let syntax_error = || format!("invalid selector: '{term}'; can't understand '{term}'");
    let mut escaped = false;
    let offset = term.char_indices().find_map(|(offset, c)| match c {
        _ if escaped => {
            escaped = false;
            None
        }
        '\\' => {
            escaped = true;
            None
        }
        '=' => Some(offset),
        '!' if term[offset..].starts_with("!=") => Some(offset),
        _ => None,
    });
    let (path, operator) = term.split_at(offset.ok_or_else(syntax_error)?);
    let (equal, value) = match operator.strip_prefix("!=") {
        Some(value) => (false, value),
        None => (true, operator.strip_prefix("==").or_else(|| operator.strip_prefix('=')).ok_or_else(syntax_error)?),
    };
    Ok(FieldRequirement { path: path.to_owned(), equal, value: unescape(value)? })
}

fn unescape(value: &str) -> Result<String, String> {
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(c @ ('\\' | ',' | '=')) => out.push(c),
                Some(c) => return Err(format!("invalid field selector: invalid escape sequence: \\{c}")),
                None => return Err("invalid field selector: invalid escape sequence: \\".into()),
            },
            ',' | '=' => return Err(format!("invalid field selector: unescaped character in value: {c}")),
            c => out.push(c),
        }
    }
    Ok(out)
}

/// Formats the selector as a query parameter.
impl std::fmt::Display for FieldSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, FieldRequirement { path, equal, value }) in self.requirements.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            let operator = if *equal { "=" } else { "!=" };
            let value = value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
            write!(f, "{comma}{path}{operator}{value}")?;
        }
        Ok(())
    }
}
