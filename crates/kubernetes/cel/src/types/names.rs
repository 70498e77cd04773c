//! The escapes of JSON field names that are not valid CEL identifiers.
//!
//! Source: the Kubernetes documentation of validation rules, "Field path determination".

/// Reserved words, which are escaped as `__word__`.
const KEYWORDS: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];
const ESCAPES: [(&str, &str); 4] = [("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];

/// Returns the CEL identifier for a field, or `None` if the name cannot be escaped.
#[cfg(test)]
pub(super) fn escape(name: &str) -> Option<String> {
    if KEYWORDS.contains(&name) {
        return Some(format!("__{name}__"));
    }
    let has_valid_start = name.starts_with(|c: char| !c.is_ascii_digit());
    if !has_valid_start || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-/".contains(&b)) {
        return None;
    }
    let mut escaped = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        let found = ESCAPES.iter().find(|(unescaped, _)| rest.starts_with(unescaped));
        let length = found.map_or(first.len_utf8(), |(unescaped, escape)| {
            escaped.push_str(escape);
            unescaped.len()
        });
        if found.is_none() {
            escaped.push(first);
        }
        rest = &rest[length..];
    }
    Some(escaped)
}

/// Returns the field name for a CEL identifier, or `None` if it has an invalid escape.
pub(crate) fn unescape(name: &str) -> Option<String> {
    if !name.contains("__") {
        return Some(name.to_owned());
    }
    if let Some(keyword) = name.strip_prefix("__").and_then(|name| name.strip_suffix("__"))
        && KEYWORDS.contains(&keyword)
    {
        return Some(keyword.to_owned());
    }
    let mut unescaped = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(offset) = rest.find("__") {
        // In `___`, the first underscore is literal and the other two start an escape.
        let offset = if rest[offset + 2..].starts_with('_') { offset + 1 } else { offset };
        unescaped.push_str(&rest[..offset]);
        let (text, escape) = ESCAPES.iter().find(|(_, escape)| rest[offset..].starts_with(escape))?;
        unescaped.push_str(text);
        rest = &rest[offset + escape.len()..];
    }
    unescaped.push_str(rest);
    Some(unescaped)
}
