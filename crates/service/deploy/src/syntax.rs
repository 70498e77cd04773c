//! Parses the sizes, lists, commands and variables that a user types into a flag or a form.

pub mod dotenv;

use crate::Volume;
use apimachinery::quantity::Quantity;
use std::fmt::Display;

/// The factor between the units of a size that have no `i`.
pub const DECIMAL_BASE: f64 = 1000.0;
/// No setting accepts this many, so the caller refuses a list that was cut.
const MAX_PATHS: usize = 1024;
const MAX_VOLUME_BYTES: usize = 2048;

/// The result of a parser.
pub type Result<T> = std::result::Result<T, SyntaxError>;

/// A text is not valid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SyntaxError(String);

impl SyntaxError {
    fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    fn within(self, place: impl Display) -> Self {
        Self(format!("{place}: {self}"))
    }
}

fn ensure<M: Into<String>>(condition: bool, message: impl FnOnce() -> M) -> Result<()> {
    if condition { Ok(()) } else { Err(SyntaxError::new(message())) }
}

/// Parses a size such as `512Mi`, `2Gi` or `1.5G` into MiB, rounding up. A number without a unit is in MiB. `base` is the
/// factor between the units without `i`.
pub fn size_mib(text: &str, base: f64) -> Result<u32> {
    const MIB: f64 = 1024.0 * 1024.0;
    let invalid = || SyntaxError::new("expected a size such as 512Mi, 2Gi or 1Ti");
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit_bytes = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "mi" | "mib" => MIB,
        "ki" | "kib" => 1024.0,
        "gi" | "gib" => MIB * 1024.0,
        "ti" | "tib" => MIB * MIB,
        "m" | "mb" => base.powi(2),
        "g" | "gb" => base.powi(3),
        "t" | "tb" => base.powi(4),
        _ => return Err(invalid()),
    };
    let mib = (number.parse::<f64>().map_err(|_| invalid())? * unit_bytes / MIB).ceil();
    ensure(mib <= f64::from(i32::MAX), || "the size must be less than 2048Ti")?;
    Ok(mib as u32)
}

/// Parses a number of CPUs into thousandths.
pub fn cpu_millis(text: &str) -> Result<u32> {
    let millis = Quantity::parse(text).ok().and_then(|quantity| u32::try_from(quantity.milli_value()).ok());
    millis.ok_or_else(|| SyntaxError::new("expected a number of CPUs, such as 2, 0.5 or 500m"))
}

/// Splits a list at whitespace and commas.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| character.is_whitespace() || character == ',').filter(|item| !item.is_empty())
}

/// Like [`list`], for absolute paths. A comma inside a segment belongs to its path.
pub fn paths(text: &str) -> Vec<String> {
    let separated = text.replace(",/", " /");
    let paths = separated.split_whitespace().map(|path| path.trim_matches(','));
    paths.filter(|path| !path.is_empty()).take(MAX_PATHS).map(str::to_owned).collect()
}

/// Parses `PATH`, `PATH:SIZE` or `PATH SIZE`.
pub fn volume(text: &str) -> Result<Volume> {
    ensure(!text.contains(",/") && !text.contains(" /"), || "expected one path; give each volume separately")?;
    let parts = text.split_once(':').or_else(|| {
        let (path, size) = text.rsplit_once(' ')?;
        size_mib(size, DECIMAL_BASE).is_ok().then_some((path, size))
    });
    let Some((path, size)) = parts else { return Ok(Volume::new(text, None)) };
    ensure(
        !size.starts_with('/'),
        || "a directory of this host cannot be mounted; give only the path in the container",
    )?;
    Ok(Volume::new(path, Some(size_mib(size.trim(), DECIMAL_BASE)?)))
}

/// Like [`volume`], but a size needs a unit. A user who types `2` into a form rarely means 2 MiB.
fn volume_with_unit(text: &str) -> Result<Volume> {
    let parsed = volume(text)?;
    let lacks_unit = parsed.size_mib.is_some() && !text.ends_with(char::is_alphabetic);
    ensure(!lacks_unit, || "the size needs a unit, as in 2Gi or 512Mi")?;
    Ok(parsed)
}

/// Parses a form's list of volumes. The words between two paths are the size of the first.
pub fn volumes(text: &str) -> Result<Vec<Volume>> {
    let mut items: Vec<String> = Vec::new();
    for word in list(text) {
        match items.last_mut() {
            Some(item) if !word.starts_with('/') => {
                item.push(if item.contains(':') { ' ' } else { ':' });
                item.push_str(word);
                ensure(item.len() <= MAX_VOLUME_BYTES, || "expected paths with optional sizes, such as /data:2Gi")?;
            }
            _ => items.push(word.to_owned()),
        }
    }
    items.iter().map(|item| volume_with_unit(item).map_err(|error| error.within(format!("{item:.80}")))).collect()
}

/// Splits a command into words, with the quotes and backslashes of a POSIX shell. No error contains a part of it.
pub fn command(text: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if character == open => quote = None,
            (Some('\''), _) => word.get_or_insert_default().push(character),
            (_, '\\') => match characters.next() {
                Some('\n') => {}
                Some(escaped) if quote.is_none() || "\"\\$`".contains(escaped) => {
                    word.get_or_insert_default().push(escaped);
                }
                other => word.get_or_insert_default().extend(['\\'].into_iter().chain(other)),
            },
            (Some(_), _) => word.get_or_insert_default().push(character),
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, '$' | '&' | '|' | ';' | '<' | '>' | '`') => {
                return Err(SyntaxError::new(format!(
                    "no shell runs the command, so {character} would have no effect; write sh -c 'COMMAND', or quote it"
                )));
            }
            (None, _) if character.is_whitespace() => words.extend(word.take()),
            (None, _) => word.get_or_insert_default().push(character),
        }
    }
    ensure(quote.is_none(), || "a quote is not closed")?;
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_a_list_with_optional_sizes() {
        for (text, expected) in [
            ("/data, /logs", &[("/data", None), ("/logs", None)][..]),
            ("/data,/logs:1Gi\n", &[("/data", None), ("/logs", Some(1024))]),
            ("/data 2Gi", &[("/data", Some(2048))]),
            ("/data: 2 GiB /logs 64Mi", &[("/data", Some(2048)), ("/logs", Some(64))]),
            (" ", &[]),
        ] {
            let expected: Vec<Volume> = expected.iter().map(|(path, size)| Volume::new(path, *size)).collect();
            assert_eq!(volumes(text), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("/data logs", "/data:logs: expected a size"),
            ("/logs 2", "/logs:2: the size needs a unit"),
            ("/data:1,5Gi", "expected a size"),
            ("/data:99999999999Gi", "less than 2048Ti"),
            ("./data:/data", "cannot be mounted"),
        ] {
            assert!(volumes(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }

    #[test]
    fn one_volume_can_have_a_space_but_no_second_path() {
        assert_eq!(volume("/my data"), Ok(Volume::new("/my data", None)));
        assert_eq!(volume("/data 2Gi"), Ok(Volume::new("/data", Some(2048))));
        assert_eq!(volume("/data:64"), Ok(Volume::new("/data", Some(64))));
        assert!(volume("/data, /logs").is_err() && volume("/data,/logs").is_err());
    }

    #[test]
    fn paths_are_a_list() {
        assert_eq!(paths("/hooks, /robots.txt,/a,b\n /c ,"), ["/hooks", "/robots.txt", "/a,b", "/c"]);
    }

    #[test]
    fn a_command_has_the_quotes_of_a_shell() {
        for (text, expected) in [
            ("python  worker.py\n-v", &["python", "worker.py", "-v"][..]),
            ("sh -c 'echo \"$A\";\nexit' ''", &["sh", "-c", "echo \"$A\";\nexit", ""]),
            (r#"'it'\''s' "a\"\n" b\ c"#, &["it's", r#"a"\n"#, "b c"]),
            ("", &[]),
        ] {
            assert_eq!(command(text).unwrap(), expected, "{text}");
        }
        assert!(command("sh -c 'a").is_err() && command("migrate && serve").is_err());
    }

    #[test]
    fn without_an_environment_a_name_needs_a_value() {
        let error = dotenv::parse(b"A=1\nGREETING", None).unwrap_err().to_string();
        assert!(error.starts_with("line 2: expected NAME=VALUE"), "{error}");
        assert!(dotenv::parse(b"A=$PATH", None).is_err());
    }
}
