//! Recognizes the passwords that a user has written into a command.

/// An option or a variable whose name ends with one of these has a password as its value.
const NAME_ENDINGS: [&str; 7] = ["pass", "passwd", "password", "pwd", "secret", "token", "key"];

/// Returns the values of `--password VALUE` and `PASSWORD=VALUE`, and the passwords of URLs. A word may be a script.
pub(super) fn find<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut passwords = Vec::new();
    let mut follows_option = false;
    for part in words.flat_map(str::split_whitespace) {
        let value = if follows_option { Some(part) } else { assigned_password(part).or_else(|| url_password(part)) };
        let value = value.unwrap_or_default().trim_matches(['"', '\'']);
        let is_literal = !value.is_empty() && !value.starts_with(['$', '-', '/']);
        if is_literal {
            passwords.push(value.to_owned());
        }
        follows_option = part.starts_with('-') && !part.contains('=') && is_password_name(part);
    }
    passwords
}

fn is_password_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    NAME_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

fn assigned_password(part: &str) -> Option<&str> {
    let (name, value) = part.split_once('=')?;
    is_password_name(name).then_some(value)
}

fn url_password(part: &str) -> Option<&str> {
    let (_, rest) = part.split_once("://")?;
    let (user_info, _) = rest.split('/').next()?.rsplit_once('@')?;
    Some(user_info.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_literal_passwords() {
        for (words, expected) in [
            (&["redis-server", "--requirepass", "horse", "--port", "1"][..], &["horse"][..]),
            (&["sh", "-c", "PGPASSWORD='horse' psql postgres://app:staple@db:5432/a@b"], &["horse", "staple"]),
            (&["app", "--api-token=horse", "--url=redis://:staple@cache"], &["horse", "staple"]),
            (&["app", "--password", "$PASSWORD", "--tls-key", "/keys/a", "--ask-pass", "--quiet"], &[]),
            (&["wget", "http://web:80/token", "secret", "value"], &[]),
        ] {
            assert_eq!(find(words.iter().copied()), expected, "{words:?}");
        }
    }
}
