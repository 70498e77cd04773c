//! Maps the claims of a token to a user, and evaluates the claim and user validation rules.

use super::config::{JwtAuthenticator, Mapping};
use crate::request::GROUP_CONTROLLERS;
use apimachinery::auth::{GROUP_AUTHENTICATED, UserInfo};
use cel::{Budget, Environment, Program, Type, Value as Cel};
use serde_json::{Value, json};

/// The CEL cost budget that all expressions share for one token.
const COST_BUDGET: u64 = 10_000_000;

/// The compiled mappings and validation rules of one issuer.
#[derive(Debug)]
pub(super) struct ClaimMapper {
    claim_checks: Vec<Check>,
    username: Source,
    groups: Source,
    uid: Source,
    extra: Vec<(String, Program)>,
    user_checks: Vec<(Program, String)>,
}

#[derive(Debug)]
enum Check {
    Value { claim: String, expected: String },
    Expression(Program, String),
}

/// The source of a user attribute.
#[derive(Debug)]
enum Source {
    Unset,
    Claim { claim: String, prefix: String },
    Expression(Program),
}

impl ClaimMapper {
    pub(super) fn compile(jwt: &JwtAuthenticator) -> Result<Self, String> {
        let compile_on_claims = |field: &str, source: &str| compile("claims", field, source);
        let compile_mapping = |name: &str, mapping: &Mapping| -> Result<Source, String> {
            let field = format!("claimMappings.{name}");
            match (mapping.claim.is_empty(), mapping.expression.is_empty()) {
                (true, true) => Ok(Source::Unset),
                (true, false) => Ok(Source::Expression(compile_on_claims(&field, &mapping.expression)?)),
                (false, true) if mapping.prefix.is_none() && name != "uid" => Err(format!(
                    "{field}.prefix: Required value: prefix is required when claim is set. It can be set \
                                 to an empty string to disable prefixing"
                )),
                (false, true) => Ok(Source::Claim {
                    claim: mapping.claim.clone(),
                    prefix: mapping.prefix.clone().unwrap_or_default(),
                }),
                (false, false) => Err(format!("{field}: Invalid value: \"\": claim and expression can't both be set")),
            }
        };
        let mappings = &jwt.claim_mappings;
        let username = compile_mapping("username", &mappings.username)?;
        if matches!(username, Source::Unset) {
            return Err("claimMappings.username: Required value: claim or expression is required".to_owned());
        }
        check_email(jwt)?;
        let mut claim_checks = Vec::new();
        for (index, rule) in jwt.claim_validation_rules.iter().enumerate() {
            let field = format!("claimValidationRules[{index}]");
            claim_checks.push(match (rule.claim.is_empty(), rule.expression.is_empty()) {
                (false, true) => Check::Value { claim: rule.claim.clone(), expected: rule.required_value.clone() },
                (true, false) => Check::Expression(compile_on_claims(&field, &rule.expression)?, rule.message.clone()),
                _ => return Err(format!("{field}: Required value: either claim or expression is required")),
            });
        }
        let mut extra = Vec::new();
        for (index, mapping) in mappings.extra.iter().enumerate() {
            let field = format!("claimMappings.extra[{index}]");
            if mapping.key.to_lowercase() != mapping.key || !mapping.key.contains('/') {
                return Err(format!(
                    "{field}.key: Invalid value: {:?}: key must be a lower-case domain-prefixed path",
                    mapping.key
                ));
            }
            extra.push((mapping.key.clone(), compile_on_claims(&field, &mapping.value_expression)?));
        }
        let user_checks = jwt.user_validation_rules.iter().enumerate().map(|(index, rule)| {
            let program = compile("user", &format!("userValidationRules[{index}]"), &rule.expression)?;
            Ok((program, rule.message.clone()))
        });
        Ok(Self {
            claim_checks,
            username,
            groups: compile_mapping("groups", &mappings.groups)?,
            uid: compile_mapping("uid", &mappings.uid)?,
            extra,
            user_checks: user_checks.collect::<Result<_, String>>()?,
        })
    }

    /// Validates `claims` and maps them to a user.
    pub(super) fn map_to_user(&self, claims: &Value) -> Result<UserInfo, String> {
        let mut budget = Budget::new(COST_BUDGET);
        for check in &self.claim_checks {
            match check {
                Check::Value { claim, expected } if claims[claim] == **expected => {}
                Check::Value { claim, .. } => {
                    return Err(format!("the claim {claim:?} does not have the required value"));
                }
                Check::Expression(program, message) => require_true(program, "claims", claims, message, &mut budget)?,
            }
        }
        let username = self.username.to_strings(claims, &mut budget)?;
        let [name] = &username[..] else { return Err("the token has no user name".to_owned()) };
        if name.is_empty() {
            return Err("the user name is empty".to_owned());
        }
        let mut user = UserInfo { name: name.clone(), ..UserInfo::default() };
        user.uid = self.uid.to_strings(claims, &mut budget)?.into_iter().next().unwrap_or_default();
        user.groups = self.groups.to_strings(claims, &mut budget)?;
        for (key, program) in &self.extra {
            let values = to_strings(&evaluate(program, "claims", claims, &mut budget)?)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        let user_value = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        for (program, message) in &self.user_checks {
            require_true(program, "user", &user_value, message, &mut budget)?;
        }
        // The controllers group is reserved for in-process clients.
        user.groups.retain(|group| group != GROUP_CONTROLLERS && group != GROUP_AUTHENTICATED);
        user.groups.push(GROUP_AUTHENTICATED.to_owned());
        Ok(user)
    }
}

impl Source {
    fn to_strings(&self, claims: &Value, budget: &mut Budget) -> Result<Vec<String>, String> {
        match self {
            Self::Unset => Ok(Vec::new()),
            Self::Expression(program) => to_strings(&evaluate(program, "claims", claims, budget)?),
            Self::Claim { claim, prefix } => {
                // An unverified email address could belong to someone else.
                if claim == "email" && claims.get("email_verified").is_some_and(|verified| *verified != true) {
                    return Err("email not verified".to_owned());
                }
                Ok(to_strings(&claims[claim])?.into_iter().map(|text| format!("{prefix}{text}")).collect())
            }
        }
    }
}

/// Converts a string, a list of strings or null to a list.
fn to_strings(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) => Ok(vec![text.clone()]),
        Value::Array(items) => items
            .iter()
            .map(|item| item.as_str().map(str::to_owned).ok_or_else(|| "expected only strings in the list".to_owned()))
            .collect(),
        _ => Err("expected a string or a list of strings".to_owned()),
    }
}

/// Like kube-apiserver, requires a configuration that derives the user name from `claims.email` to also use
/// `claims.email_verified`.
fn check_email(jwt: &JwtAuthenticator) -> Result<(), String> {
    let mappings = &jwt.claim_mappings;
    let reads_claim = |expression: &str, claim: &str| {
        expression.match_indices(claim).any(|(offset, _)| {
            let next = expression.as_bytes().get(offset + claim.len());
            !next.is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        })
    };
    let extra_expressions = mappings.extra.iter().map(|extra| &extra.value_expression);
    let mut other_expressions = extra_expressions.chain(jwt.claim_validation_rules.iter().map(|rule| &rule.expression));
    let username = &mappings.username.expression;
    let verified = "claims.email_verified";
    if reads_claim(username, "claims.email")
        && !reads_claim(username, verified)
        && !other_expressions.any(|other| reads_claim(other, verified))
    {
        return Err("claimMappings.username.expression: Invalid value: claims.email_verified must be used in \
                    claimMappings.username.expression or claimMappings.extra[*].valueExpression or \
                    claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression"
            .to_owned());
    }
    Ok(())
}

fn compile(variable: &str, field: &str, source: &str) -> Result<Program, String> {
    let compiled = Environment::new().variable(variable, Type::map(Type::DYN)).compile(source);
    compiled.map_err(|issues| {
        let issues: Vec<String> = issues.iter().map(ToString::to_string).collect();
        format!("{field}: Invalid value: {source:?}: compilation failed: {}", issues.join("\n"))
    })
}

fn evaluate(program: &Program, variable: &str, value: &Value, budget: &mut Budget) -> Result<Value, String> {
    let value = Cel::from_json(value, &Type::map(Type::DYN)).map_err(|error| error.to_string())?;
    let result = program.evaluate(&[(variable, value)], budget).map_err(|error| error.to_string())?;
    result.to_json(budget).map_err(|error| error.to_string())
}

fn require_true(
    program: &Program,
    variable: &str,
    value: &Value,
    message: &str,
    budget: &mut Budget,
) -> Result<(), String> {
    match evaluate(program, variable, value, budget)? {
        Value::Bool(true) => Ok(()),
        _ if message.is_empty() => Err("a validation rule does not hold".to_owned()),
        _ => Err(message.to_owned()),
    }
}

#[cfg(test)]
mod tests;
