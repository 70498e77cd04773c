//! Compiles and evaluates the CEL expressions of admission policies and webhooks.

use super::inputs::Inputs;
use super::request::{NO_VARIABLES, Scope, with_patches};
use cel::{Budget, Environment, Error, Program, Type, Value as Cel, Variables};
use std::collections::{BTreeSet, HashMap};

/// The prefix with which expressions refer to a policy's variables.
const PREFIX: &str = "variables.";

/// The runtime cost budget for a policy's validations, for its audit annotations, and for each mutation.
pub(crate) const COST_BUDGET: u64 = 10_000_000;

/// A compiled expression. A compile error is stored and reported on evaluation.
#[derive(Debug)]
pub(crate) struct Expression {
    source: String,
    program: Result<Program, String>,
    /// The indices of the policy variables that it reads.
    reads: Vec<usize>,
}

/// An evaluation error. The messages match kube-apiserver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// The cost budget is exhausted, so no further expressions may run.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    Budget,
    /// This expression failed.
    #[error("{0}")]
    Expression(String),
}

/// The variables of a policy, in order. Each can read the earlier ones.
#[derive(Debug, Default)]
pub(crate) struct PolicyVariables(Vec<(String, Expression)>);

/// Compiles the expressions of one policy or webhook.
#[derive(Debug)]
pub(crate) struct Compiler {
    any: Environment,
    message: Environment,
    patch: Environment,
    /// The index of each variable defined so far, by name.
    indices: HashMap<String, usize>,
    variables: PolicyVariables,
}

/// The use of an expression, which determines the variables and types available to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Conditions, validations, annotations and variables.
    Any,
    /// A `messageExpression`, which cannot use `authorizer`.
    Message,
    /// A mutation, which can construct `Object` and `JSONPatch` values.
    Patch,
}

impl Compiler {
    pub(crate) fn new(scope: &Scope) -> Self {
        // Declare `variables` as an empty object, so that an unknown variable is reported as an undefined field.
        let variables = |environment: Environment| environment.variable("variables", NO_VARIABLES.clone());
        let any = variables(scope.environment());
        Self {
            message: variables(Scope { authorizer: false, ..scope.clone() }.environment()),
            patch: with_patches(any.clone()),
            any,
            indices: HashMap::new(),
            variables: PolicyVariables::default(),
        }
    }

    /// Declares a variable for the expressions that are compiled from now on.
    pub(crate) fn define(&mut self, name: &str, source: &str) -> &Expression {
        let expression = self.compile(Purpose::Any, source, &[]);
        let type_ = expression.program.as_ref().map_or(Type::DYN, |program| program.output_type().clone());
        let name = format!("{PREFIX}{name}");
        for environment in [&mut self.any, &mut self.message, &mut self.patch] {
            *environment = std::mem::take(environment).variable(&name, type_.clone());
        }
        let at = self.variables.0.len();
        self.indices.insert(name.clone(), at);
        self.variables.0.push((name, expression));
        &self.variables.0[at].1
    }

    /// Compiles an expression whose result must have one of the `expected` types. An empty list allows any type.
    pub(crate) fn compile(&self, purpose: Purpose, source: &str, expected: &[Type]) -> Expression {
        let environment = match purpose {
            Purpose::Any => &self.any,
            Purpose::Message => &self.message,
            Purpose::Patch => &self.patch,
        };
        let program = match environment.compile(source) {
            Ok(program) => match wrong_type(program.output_type(), expected) {
                Some(why) => Err(why),
                None => Ok(program),
            },
            Err(issues) => {
                let issues: Vec<String> = issues.iter().map(ToString::to_string).collect();
                Err(format!("compilation failed: {}", issues.join("\n")))
            }
        };
        let read = program.as_ref().ok().into_iter().flat_map(Program::variables);
        let reads = read.filter_map(|name| self.indices.get(name).copied()).collect();
        Expression { source: source.to_owned(), program, reads }
    }

    /// The variables that were declared.
    pub(crate) fn finish(self) -> PolicyVariables {
        self.variables
    }
}

/// The error message if `found` is not one of the `expected` types.
fn wrong_type(found: &Type, expected: &[Type]) -> Option<String> {
    let name = |type_: &Type| if *type_ == Type::NULL { "null_type".to_owned() } else { type_.to_string() };
    match expected {
        _ if expected.is_empty() || expected.contains(found) => None,
        [one] => Some(format!("must evaluate to {} but got {}", name(one), name(found))),
        _ => {
            let expected: Vec<String> = expected.iter().map(name).collect();
            Some(format!("must evaluate to one of [{}] but got {}", expected.join(" "), name(found)))
        }
    }
}

impl Expression {
    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    pub(crate) fn compile_error(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }

    /// Whether the expression uses the `authorizer` variable.
    pub(crate) fn uses_authorizer(&self) -> bool {
        let read = self.program.as_ref().ok().into_iter().flat_map(Program::variables);
        read.into_iter().any(|name| name.starts_with("authorizer"))
    }
}

impl PolicyVariables {
    /// The variables' expressions.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.0.iter().map(|(_, expression)| expression)
    }
}

/// The inputs of one request, together with the lazily evaluated and memoized variables of a policy.
pub(crate) struct Activation<'p, 'v> {
    inputs: Inputs<'v>,
    variables: &'p PolicyVariables,
    values: Vec<Option<Result<Cel<'v>, Error>>>,
}

impl<'p, 'v> Activation<'p, 'v> {
    pub(crate) fn new(inputs: Inputs<'v>, variables: &'p PolicyVariables) -> Self {
        Self { inputs, variables, values: vec![None; variables.0.len()] }
    }

    pub(crate) fn evaluate(&mut self, expression: &Expression, budget: &mut Budget) -> Result<Cel<'v>, Failure> {
        let program = expression.program.as_ref();
        let program = program.map_err(|why| Failure::Expression(format!("compilation error: {why}")))?;
        self.evaluate_variables(&expression.reads, budget);
        let resolver = Resolver { activation: self, reads: &expression.reads };
        program.evaluate(&resolver, budget).map_err(|error| match error {
            Error::CostLimit if budget.left() == 0 => Failure::Budget,
            error => Failure::Expression(format!("expression '{}' resulted in error: {error}", expression.source)),
        })
    }

    /// Evaluates the variables in `reads` and their dependencies, in definition order. This is iterative, so a long
    /// chain cannot overflow the stack.
    fn evaluate_variables(&mut self, reads: &[usize], budget: &mut Budget) {
        let PolicyVariables(variables) = self.variables;
        let (mut missing, mut pending) = (BTreeSet::new(), reads.to_vec());
        while let Some(at) = pending.pop() {
            if self.values[at].is_none() && missing.insert(at) {
                pending.extend(&variables[at].1.reads);
            }
        }
        for at in missing {
            let (name, expression) = &variables[at];
            let name = &name[PREFIX.len()..];
            let value = match &expression.program {
                Ok(program) => program
                    .evaluate(&Resolver { activation: self, reads: &expression.reads }, budget)
                    .map_err(|error| Error::new(format!("composited variable {name:?} fails to evaluate: {error}"))),
                Err(why) => Err(Error::new(format!("composited variable {name:?} fails to compile: {why}"))),
            };
            self.values[at] = Some(value);
        }
    }
}

/// Resolves names for one expression. If a variable is defined twice, the latest earlier definition applies.
struct Resolver<'a, 'p, 'v> {
    activation: &'a Activation<'p, 'v>,
    reads: &'a [usize],
}

impl<'v> Variables<'v> for Resolver<'_, '_, 'v> {
    fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Cel<'v>, Error>> {
        if name.starts_with(PREFIX) {
            let at = self.reads.iter().find(|at| self.activation.variables.0[**at].0 == name)?;
            return self.activation.values[*at].clone();
        }
        self.activation.inputs.value_of(name, budget)
    }
}
