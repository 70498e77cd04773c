//! Makes text from services and other users safe to show in a terminal.

const MAX_DISPLAY_CHARS: usize = 400;

/// Truncates untrusted text and replaces its control characters with spaces.
pub(crate) fn sanitize(text: &str) -> String {
    text.chars().map(|character| if character.is_control() { ' ' } else { character }).take(MAX_DISPLAY_CHARS).collect()
}
