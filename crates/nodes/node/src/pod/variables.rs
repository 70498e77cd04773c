//! Holds a container's environment variables as bytes, expands `$(NAME)`, and checks the limits of execve(2).
//!
//! An error names a variable and its source, but never its value, which may be secret.

use super::volumes::validate_sub_path;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

/// Linux's limit for one argument or one `NAME=value`, including the terminating NUL.
const MAX_STRING_BYTES: usize = 128 << 10;
/// Linux's limit for all arguments and variables: a quarter of the default stack size.
const MAX_TOTAL_BYTES: usize = 2 << 20;

/// The reason why a process cannot receive a value.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("contains a NUL byte, which Linux cannot pass to a process; encode the value, or mount it as a file")]
    Nul,
    #[error("exceeds Linux's limit of 128 KiB; mount the value as a file")]
    TooLarge,
    #[error("does not fit in Linux's limit of 2 MiB for all variables and arguments; mount large values as files")]
    TotalTooLarge,
}

struct Variable {
    value: Vec<u8>,
    /// Where the value is stored, such as `key "k" of Secret "s"`.
    source: String,
}

/// The environment variables that a Pod defines for a container.
#[derive(Default)]
pub(super) struct Variables {
    by_name: BTreeMap<String, Variable>,
    /// The size of all names and values.
    total_bytes: usize,
}

impl Variables {
    /// Sets a variable. Only the total size is checked here, because a later definition may replace an invalid value.
    pub(super) fn define(&mut self, name: &str, value: Vec<u8>, source: &str) -> Result<(), String> {
        self.total_bytes += name.len() + value.len();
        let replaced = self.by_name.insert(name.to_owned(), Variable { value, source: source.to_owned() });
        if let Some(replaced) = replaced {
            self.total_bytes -= name.len() + replaced.value.len();
        }
        if self.total_bytes > MAX_TOTAL_BYTES {
            return Err(describe(name, source, &ValueError::TotalTooLarge));
        }
        Ok(())
    }

    /// Sets a variable to a literal value, which may refer to earlier variables.
    pub(super) fn define_literal(&mut self, name: &str, text: &str) -> Result<(), String> {
        let mut source = "the Pod's spec".to_owned();
        let value = self.expand(text).map_err(|error| describe(name, &source, &error))?;
        if value != text.as_bytes() {
            source.push_str(" and the variables that it refers to");
        }
        self.define(name, value, &source)
    }

    /// Returns the variables, or an error if a process cannot receive one of them.
    pub(super) fn to_environment(&self) -> Result<Vec<(String, OsString)>, String> {
        let mut environment = Vec::with_capacity(self.by_name.len());
        for (name, Variable { value, source }) in &self.by_name {
            if name.len() + "=".len() + value.len() >= MAX_STRING_BYTES {
                return Err(describe(name, source, &ValueError::TooLarge));
            }
            if value.contains(&0) {
                return Err(describe(name, source, &ValueError::Nul));
            }
            environment.push((name.clone(), OsString::from_vec(value.clone())));
        }
        Ok(environment)
    }

    /// Expands the container's `command` or `args`, which `field` names.
    pub(super) fn expand_arguments(&self, field: &str, arguments: &[String]) -> Result<Vec<OsString>, String> {
        let mut expanded = Vec::with_capacity(arguments.len());
        let mut total_bytes = self.total_bytes;
        for (index, text) in arguments.iter().enumerate() {
            let to_message = |error: ValueError| format!("{field}[{index}] {error}");
            let argument = self.expand(text).map_err(to_message)?;
            if argument.contains(&0) {
                return Err(to_message(ValueError::Nul));
            }
            total_bytes += argument.len();
            if total_bytes > MAX_TOTAL_BYTES {
                return Err(to_message(ValueError::TotalTooLarge));
            }
            expanded.push(OsString::from_vec(argument));
        }
        Ok(expanded)
    }

    /// Expands and validates a `subPathExpr`.
    pub(super) fn expand_sub_path(&self, expression: &str) -> Result<PathBuf, String> {
        let invalid = || format!("the value of subPathExpr {expression:?} is not a path inside a volume");
        let path = OsString::from_vec(self.expand(expression).map_err(|_| invalid())?);
        if path.as_bytes().contains(&0) {
            return Err(invalid());
        }
        validate_sub_path(path).map_err(|_| invalid())
    }

    /// Expands `$(NAME)` references. `$$` becomes a dollar sign, and references to unknown names are left unchanged.
    fn expand(&self, text: &str) -> Result<Vec<u8>, ValueError> {
        let mut expanded = Vec::with_capacity(text.len());
        let mut append = |bytes: &[u8]| {
            if expanded.len() + bytes.len() >= MAX_STRING_BYTES {
                return Err(ValueError::TooLarge);
            }
            expanded.extend_from_slice(bytes);
            Ok(())
        };
        let mut rest = text;
        while let Some((before, after_dollar)) = rest.split_once('$') {
            append(before.as_bytes())?;
            if let Some((name, after)) = after_dollar.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
                match self.by_name.get(name) {
                    Some(variable) => append(&variable.value)?,
                    None => append(format!("$({name})").as_bytes())?,
                }
                rest = after;
            } else {
                append(b"$")?;
                rest = after_dollar.strip_prefix('$').unwrap_or(after_dollar);
            }
        }
        append(rest.as_bytes())?;
        Ok(expanded)
    }
}

fn describe(name: &str, source: &str, error: &ValueError) -> String {
    format!("environment variable {name:?} from {source} {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_value(value: &[u8]) -> Variables {
        let mut variables = Variables::default();
        variables.define("A", value.to_vec(), "a Secret").unwrap();
        variables
    }

    #[test]
    fn references_expand_to_the_exact_bytes() {
        let variables = with_value(b"\xff\n");
        let arguments = variables.expand_arguments("args", &["$(A) $$(A) $(B) $A $(".to_owned()]).unwrap();
        assert_eq!(arguments[0].as_bytes(), b"\xff\n $(A) $(B) $A $(");
        assert_eq!(variables.expand_sub_path("d/$(A)").unwrap().as_os_str().as_bytes(), b"d/\xff\n");
    }

    #[test]
    fn the_server_recognises_each_invalid_value() {
        for error in [ValueError::Nul, ValueError::TooLarge, ValueError::TotalTooLarge] {
            assert!(node_api::wire_messages::is_invalid_configuration(&error.to_string()), "{error}");
        }
    }

    #[test]
    fn sizes_are_limited_as_in_linux() {
        let mut value = vec![b'x'; MAX_STRING_BYTES - "A=\0".len()];
        let mut variables = with_value(&value);
        variables.to_environment().unwrap();
        let error = variables.expand_arguments("args", &["$(A)$(A)".to_owned()]).unwrap_err();
        assert!(error.starts_with("args[0] exceeds"), "{error}");
        let error = variables.expand_arguments("args", &vec!["$(A)".to_owned(); 20]).unwrap_err();
        assert!(error.starts_with("args[15] does not fit"), "{error}");
        let error = (0..20).try_for_each(|index| variables.define_literal(&format!("B{index}"), "$(A)")).unwrap_err();
        assert!(error.contains("limit of 2 MiB"), "{error}");

        value.push(b'x');
        let error = with_value(&value).to_environment().unwrap_err();
        assert!(error.starts_with("environment variable \"A\" from a Secret exceeds"), "{error}");
    }

    #[test]
    fn an_invalid_value_can_be_replaced() {
        let mut variables = with_value(b"\0");
        variables.define_literal("A", "").unwrap();
        assert_eq!(variables.to_environment().unwrap(), [("A".to_owned(), OsString::new())]);
    }

    #[test]
    fn an_invalid_sub_path_is_not_printed() {
        let error = with_value(b"/hunter").expand_sub_path("$(A)").unwrap_err();
        assert_eq!(error, "the value of subPathExpr \"$(A)\" is not a path inside a volume");
    }
}
