//! Extracts a registry's own explanation from the body of an error response. The body is untrusted.

use serde_json::Value;

/// The rest of an error response is not read.
pub(super) const MAX_BODY_BYTES: usize = 8 << 10;
const MAX_REASON_CHARS: usize = 300;

/// Returns one line of plain text. Other formats than JSON and plain text give none, because the XML of a blob store
/// can contain the signature of a URL, and HTML is not readable in an Event.
pub(super) fn parse(content_type: &str, body: &[u8]) -> Option<String> {
    let text = match serde_json::from_slice::<Value>(body) {
        Ok(document) => messages(&document).join("; "),
        Err(_) if content_type.starts_with("text/plain") => String::from_utf8_lossy(body).into_owned(),
        Err(_) => return None,
    };
    let words = text.split(|character: char| character.is_whitespace() || is_invisible(character));
    let mut line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = line.char_indices().nth(MAX_REASON_CHARS) {
        line.replace_range(end.., "...");
    }
    (!line.is_empty()).then_some(line)
}

/// Registries list `errors`. Token services send one message, under one of several names.
fn messages(document: &Value) -> Vec<&str> {
    let errors = document["errors"].as_array().map_or(std::slice::from_ref(document), Vec::as_slice);
    errors.iter().filter_map(message).collect()
}

fn message(error: &Value) -> Option<&str> {
    let fields = ["message", "details", "error_description", "error", "code"];
    fields.into_iter().filter_map(|field| error[field].as_str()).find(|text| !text.is_empty())
}

/// Control characters, and those that hide or reorder text.
fn is_invisible(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_one_bounded_line() {
        let long = "é".repeat(1000);
        let shortened = format!("{}...", "é".repeat(MAX_REASON_CHARS));
        for (content_type, body, expected) in [
            (
                "",
                r#"{"errors": [{"code": "DENIED", "message": "expired"}, {"code": "OTHER"}]}"#,
                Some("expired; OTHER"),
            ),
            ("", r#"{"details": "wrong password"}"#, Some("wrong password")),
            ("", r#"{"message": " a\n\u001b[2Jb\u202ec "}"#, Some("a [2Jb c")),
            ("text/plain; charset=utf-8", "slow down\r\n", Some("slow down")),
            ("text/plain", long.as_str(), Some(shortened.as_str())),
            ("text/plain", "", None),
            ("text/html", "<p>Forbidden</p>", None),
            ("application/xml", "<SignatureProvided>1</SignatureProvided>", None),
            ("", r#"{"errors": [7]}"#, None),
        ] {
            assert_eq!(parse(content_type, body.as_bytes()).as_deref(), expected, "{body}");
        }
    }
}
