//! From the claims of a token to a user: mappings and checks, compiled once. Pure.

use super::config::{Jwt, Mapping};
use crate::GROUP_CONTROLLERS;
use apimachinery::auth::{GROUP_AUTHENTICATED, UserInfo};
use cel::{Budget, Environment, Program, Type, Value as Cel};
use serde_json::{Value, json};

/// What all expressions for one token may cost together.
const BUDGET: u64 = 10_000_000;

/// What is demanded of claims, and whom they make.
#[derive(Debug)]
pub(super) struct Rules {
    checks: Vec<Check>,
    username: Source,
    groups: Source,
    uid: Source,
    extra: Vec<(String, Program)>,
    user_checks: Vec<(Program, String)>,
}

#[derive(Debug)]
enum Check {
    Value { claim: String, wanted: String },
    Expression(Program, String),
}

/// Where a part of the user comes from.
#[derive(Debug)]
enum Source {
    Nothing,
    Claim { claim: String, prefix: String },
    Expression(Program),
}

impl Rules {
    /// Compiles what an issuer's configuration says.
    pub(super) fn compile(jwt: &Jwt) -> Result<Self, String> {
        let claims = |field: &str, source: &str| compile("claims", field, source);
        let source = |name: &str, mapping: &Mapping| -> Result<Source, String> {
            let field = format!("claimMappings.{name}");
            match (mapping.claim.is_empty(), mapping.expression.is_empty()) {
                (true, true) => Ok(Source::Nothing),
                (true, false) => Ok(Source::Expression(claims(&field, &mapping.expression)?)),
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
        let username = source("username", &mappings.username)?;
        if matches!(username, Source::Nothing) {
            return Err("claimMappings.username: Required value: claim or expression is required".to_owned());
        }
        check_email(jwt)?;
        let mut checks = Vec::new();
        for (index, rule) in jwt.claim_validation_rules.iter().enumerate() {
            let field = format!("claimValidationRules[{index}]");
            checks.push(match (rule.claim.is_empty(), rule.expression.is_empty()) {
                (false, true) => Check::Value { claim: rule.claim.clone(), wanted: rule.required_value.clone() },
                (true, false) => Check::Expression(claims(&field, &rule.expression)?, rule.message.clone()),
                _ => return Err(format!("{field}: Required value: either claim or expression is required")),
            });
        }
        let mut extra = Vec::new();
        for (index, one) in mappings.extra.iter().enumerate() {
            let field = format!("claimMappings.extra[{index}]");
            if one.key.to_lowercase() != one.key || !one.key.contains('/') {
                return Err(format!(
                    "{field}.key: Invalid value: {:?}: key must be a lower-case domain-prefixed path",
                    one.key
                ));
            }
            extra.push((one.key.clone(), claims(&field, &one.value_expression)?));
        }
        let user_checks = jwt.user_validation_rules.iter().enumerate().map(|(index, rule)| {
            let program = compile("user", &format!("userValidationRules[{index}]"), &rule.expression)?;
            Ok((program, rule.message.clone()))
        });
        Ok(Self {
            checks,
            username,
            groups: source("groups", &mappings.groups)?,
            uid: source("uid", &mappings.uid)?,
            extra,
            user_checks: user_checks.collect::<Result<_, String>>()?,
        })
    }

    /// Whom the claims of a token make, or why nobody.
    pub(super) fn user(&self, claims: &Value) -> Result<UserInfo, String> {
        let mut budget = Budget::new(BUDGET);
        for check in &self.checks {
            match check {
                Check::Value { claim, wanted } if claims[claim] == **wanted => {}
                Check::Value { claim, .. } => return Err(format!("the claim {claim:?} has not the required value")),
                Check::Expression(program, message) => holds(program, "claims", claims, message, &mut budget)?,
            }
        }
        let username = self.username.texts(claims, &mut budget)?;
        let [name] = &username[..] else { return Err("the token gives no user name".to_owned()) };
        if name.is_empty() {
            return Err("the user name is empty".to_owned());
        }
        let mut user = UserInfo { name: name.clone(), ..UserInfo::default() };
        user.uid = self.uid.texts(claims, &mut budget)?.into_iter().next().unwrap_or_default();
        user.groups = self.groups.texts(claims, &mut budget)?;
        for (key, program) in &self.extra {
            let values = texts(&evaluate(program, "claims", claims, &mut budget)?)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        let told = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        for (program, message) in &self.user_checks {
            holds(program, "user", &told, message, &mut budget)?;
        }
        // Controllers are in this process; nobody is one of them by a token.
        user.groups.retain(|group| group != GROUP_CONTROLLERS && group != GROUP_AUTHENTICATED);
        user.groups.push(GROUP_AUTHENTICATED.to_owned());
        Ok(user)
    }
}

impl Source {
    fn texts(&self, claims: &Value, budget: &mut Budget) -> Result<Vec<String>, String> {
        match self {
            Self::Nothing => Ok(Vec::new()),
            Self::Expression(program) => texts(&evaluate(program, "claims", claims, budget)?),
            Self::Claim { claim, prefix } => {
                // An address that nobody checked could be anybody's.
                if claim == "email" && claims.get("email_verified").is_some_and(|verified| *verified != true) {
                    return Err("email not verified".to_owned());
                }
                Ok(texts(&claims[claim])?.into_iter().map(|text| format!("{prefix}{text}")).collect())
            }
        }
    }
}

/// A text or a list of them; null is none.
fn texts(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) => Ok(vec![text.clone()]),
        Value::Array(items) => items
            .iter()
            .map(|item| item.as_str().map(str::to_owned).ok_or_else(|| "a list holds more than texts".to_owned()))
            .collect(),
        _ => Err("neither a text nor a list of texts".to_owned()),
    }
}

/// Demands that who takes a name from `claims.email` looks whether the address was verified, as upstream.
fn check_email(jwt: &Jwt) -> Result<(), String> {
    let mappings = &jwt.claim_mappings;
    let reads = |expression: &str, claim: &str| {
        expression.match_indices(claim).any(|(at, _)| {
            let next = expression.as_bytes().get(at + claim.len());
            !next.is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        })
    };
    let others = mappings.extra.iter().map(|extra| &extra.value_expression);
    let mut all = others.chain(jwt.claim_validation_rules.iter().map(|rule| &rule.expression));
    let username = &mappings.username.expression;
    let verified = "claims.email_verified";
    if reads(username, "claims.email") && !reads(username, verified) && !all.any(|other| reads(other, verified)) {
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

fn holds(program: &Program, variable: &str, value: &Value, message: &str, budget: &mut Budget) -> Result<(), String> {
    match evaluate(program, variable, value, budget)? {
        Value::Bool(true) => Ok(()),
        _ if message.is_empty() => Err("a validation rule does not hold".to_owned()),
        _ => Err(message.to_owned()),
    }
}

#[cfg(test)]
mod tests;
