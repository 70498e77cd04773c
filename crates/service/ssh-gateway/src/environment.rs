//! The environment variables that a client sends for a session. Some configure the gateway, and the VM gets the rest.

use market_protocol::records::Policy;
use serde_json::Value;
use std::collections::BTreeMap;

const MAX_VARIABLES: usize = 64;
/// The limit on the total length of the names and values.
const MAX_BYTES: usize = 8 << 10;
const MAX_SESSION_NAME_BYTES: usize = 48;
/// The default of `LC_SESSION` for a file transfer.
const TRANSFER_SESSION: &str = "files";

/// The variables that have arrived so far.
#[derive(Default)]
pub(crate) struct Environment {
    variables: BTreeMap<String, String>,
    is_over_limit: bool,
}

/// The interpretation of an [`Environment`]. An empty variable counts as unset.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// `LC_SESSION`: the name under which later sessions can reuse the VM.
    pub(crate) session: Option<String>,
    /// Whether `session` is the default of a file transfer.
    pub(crate) is_named_by_gateway: bool,
    /// `LC_KEEP_VM`.
    pub(crate) keep: bool,
    /// `LC_VM_NAME`: the public name of the VM.
    pub(crate) vm_name: Option<String>,
    /// `LC_POLICY`: the built-in policy that bids must satisfy.
    pub(crate) policy: Option<String>,
    /// `LC_POLICY_ARGS`.
    pub(crate) policy_args: BTreeMap<String, String>,
    /// Whether `LC_ATIRC` asks for the chat integration of other gateways, which this one does not have.
    pub(crate) wants_chat: bool,
    /// The remaining variables.
    pub(crate) forwarded: BTreeMap<String, String>,
}

impl Settings {
    /// Whether a variable is set that applies only to a new VM.
    pub(crate) fn describes_new_vm(&self) -> bool {
        self.vm_name.is_some() || self.policy.is_some() || !self.policy_args.is_empty()
    }

    /// Names the VM of a file transfer, so that the files outlast it. Transfers share one VM, unless they describe a new one.
    pub(crate) fn keep_files(&mut self) {
        if self.session.is_some() || self.keep {
            return;
        }
        let mut name = TRANSFER_SESSION.to_owned();
        if self.describes_new_vm() {
            name = format!("{name}-{}", data_encoding::HEXLOWER.encode(&atproto::random_bytes::<5>()));
        }
        (self.session, self.is_named_by_gateway) = (Some(name), true);
    }
}

impl Environment {
    /// Stores a variable, and returns whether it was within the limits.
    ///
    /// Clients ignore the refusal of a variable, so exceeding a limit also fails [`Self::into_settings`]. The session
    /// could otherwise run without its `LC_POLICY`.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> bool {
        self.variables.insert(name.into(), value.into());
        let bytes: usize = self.variables.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.is_over_limit |= self.variables.len() > MAX_VARIABLES || bytes > MAX_BYTES;
        if self.is_over_limit {
            self.variables.clear();
        }
        !self.is_over_limit
    }

    pub(crate) fn into_variables(self) -> Result<BTreeMap<String, String>, String> {
        if self.is_over_limit {
            return Err(format!(
                "the environment exceeds {MAX_VARIABLES} variables or {} KiB; check SendEnv and SetEnv in your SSH \
                 configuration",
                MAX_BYTES >> 10
            ));
        }
        Ok(self.variables)
    }

    pub(crate) fn into_settings(self) -> Result<Settings, String> {
        let mut variables = self.into_variables()?;
        let mut take = |name: &str| variables.remove(name).filter(|value| !value.is_empty());
        Ok(Settings {
            session: take("LC_SESSION").map(check_session_name).transpose()?,
            is_named_by_gateway: false,
            keep: take("LC_KEEP_VM").map_or(Ok(false), |value| parse_keep(&value))?,
            vm_name: take("LC_VM_NAME"),
            policy: take("LC_POLICY").map(check_policy).transpose()?,
            policy_args: take("LC_POLICY_ARGS").map(|text| parse_arguments(&text)).transpose()?.unwrap_or_default(),
            wants_chat: take("LC_ATIRC").is_some(),
            forwarded: variables,
        })
    }
}

fn check_session_name(name: String) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.len() > MAX_SESSION_NAME_BYTES || !name.bytes().all(is_allowed) || name.ends_with('-') {
        return Err(format!(
            "LC_SESSION must have at most {MAX_SESSION_NAME_BYTES} lowercase letters, digits and hyphens, and must not \
             end with a hyphen"
        ));
    }
    Ok(name)
}

fn parse_keep(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("LC_KEEP_VM must be 1 or 0".into()),
    }
}

fn check_policy(name: String) -> Result<String, String> {
    match Policy::named(&name) {
        Ok(_) => Ok(name),
        Err(error) => Err(format!("LC_POLICY must name a built-in policy, and cannot switch policies off: {error}")),
    }
}

/// Parses a JSON object, or a list of the form `NAME=VALUE,NAME=VALUE`, which needs no quotes in `ssh -o SetEnv`.
#[expect(clippy::disallowed_methods, reason = "the size of a session's variables is limited")]
fn parse_arguments(text: &str) -> Result<BTreeMap<String, String>, String> {
    let arguments = if text.trim_start().starts_with('{') {
        let to_text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let object = serde_json::from_str::<BTreeMap<String, Value>>(text).ok();
        object.map(|object| object.into_iter().map(|(name, value)| (name, to_text(value))).collect())
    } else {
        let to_pair = |(name, value): (&str, &str)| (name.trim().to_owned(), value.trim().to_owned());
        text.split(',').map(|pair| pair.split_once('=').map(to_pair)).collect()
    };
    arguments.ok_or_else(|| "LC_POLICY_ARGS must be a JSON object, or have the form NAME=VALUE,NAME=VALUE".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> Result<Settings, String> {
        let mut environment = Environment::default();
        for (name, value) in variables {
            environment.set(name, value);
        }
        environment.into_settings()
    }

    #[test]
    fn empty_variables_select_the_defaults() {
        assert_eq!(settings(&[("LC_POLICY", ""), ("LC_SESSION", ""), ("LC_KEEP_VM", "0")]), Ok(Settings::default()));
    }

    #[test]
    fn policy_arguments_have_two_forms() {
        for text in [r#"{"maxCpus": 2, "a": "b"}"#, "maxCpus=2, a=b"] {
            let expected = BTreeMap::from([("maxCpus".into(), "2".into()), ("a".into(), "b".into())]);
            assert_eq!(settings(&[("LC_POLICY_ARGS", text)]).unwrap().policy_args, expected);
        }
    }

    #[test]
    fn an_invalid_variable_is_named() {
        for (name, value) in [
            ("LC_SESSION", "My Box"),
            ("LC_SESSION", "box-"),
            ("LC_SESSION", &"a".repeat(49)),
            ("LC_KEEP_VM", "maybe"),
            ("LC_POLICY", "none"),
            ("LC_POLICY", "/etc/policy.yaml"),
            ("LC_POLICY_ARGS", "{"),
            ("LC_POLICY_ARGS", "maxCpus"),
        ] {
            assert!(settings(&[(name, value)]).unwrap_err().starts_with(&format!("{name} must")), "{name}={value}");
        }
    }

    #[test]
    fn the_number_and_size_of_variables_are_limited() {
        let names: Vec<_> = (0..=MAX_VARIABLES).map(|index| format!("V{index}")).collect();
        let variables: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
        assert_eq!(settings(&variables[1..]).unwrap().forwarded.len(), MAX_VARIABLES);
        assert!(settings(&variables).unwrap_err().contains("exceeds 64 variables"));
        assert!(settings(&[("A", &"a".repeat(MAX_BYTES - 1))]).is_ok());
        assert!(settings(&[("A", &"a".repeat(MAX_BYTES)), ("B", "b")]).unwrap_err().contains("8 KiB"));
    }
}
