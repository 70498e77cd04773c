//! Compiles and evaluates the CEL expressions of admission policies and webhooks.

use super::inputs::Inputs;
use super::request::{Declarations, NO_VARIABLES, with_patches};
use cel::{Budget, Environment, Error, Program, Type, Value as Cel, Variables};
use std::collections::{BTreeSet, HashMap};

/// The prefix with which expressions refer to a policy's variables.
const VARIABLE_PREFIX: &str = "variables.";

/// The runtime cost budget for a policy's validations, for its audit annotations, and for each mutation.
pub(crate) const COST_BUDGET: u64 = 10_000_000;

/// A compiled expression. A compile error is stored and reported on evaluation.
#[derive(Debug)]
pub(crate) struct Expression {
    source: String,
    program: Result<Program, String>,
    /// The indices of the policy variables that it reads.
    variable_indices: Vec<usize>,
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
    general_env: Environment,
    message_env: Environment,
    patch_env: Environment,
    /// The index of each variable defined so far, by name.
    indices: HashMap<String, usize>,
    variables: PolicyVariables,
}

/// The use of an expression, which determines the variables and types available to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Conditions, validations, annotations and variables.
    General,
    /// A `messageExpression`, which cannot use `authorizer`.
    Message,
    /// A mutation, which can construct `Object` and `JSONPatch` values.
    Patch,
}

impl Compiler {
    pub(crate) fn new(scope: &Declarations) -> Self {
        // Declare `variables` as an empty object, so that an unknown variable is reported as an undefined field.
        let variables = |environment: Environment| environment.variable("variables", NO_VARIABLES.clone());
        let general_env = variables(scope.environment());
        Self {
            message_env: variables(Declarations { authorizer: false, ..scope.clone() }.environment()),
            patch_env: with_patches(general_env.clone()),
            general_env,
            indices: HashMap::new(),
            variables: PolicyVariables::default(),
        }
    }

    /// Declares a variable for the expressions that are compiled from now on.
    pub(crate) fn define(&mut self, name: &str, source: &str) -> &Expression {
        let expression = self.compile(Purpose::General, source, &[]);
        let type_ = expression.program.as_ref().map_or(Type::DYN, |program| program.output_type().clone());
        let name = format!("{VARIABLE_PREFIX}{name}");
        for environment in [&mut self.general_env, &mut self.message_env, &mut self.patch_env] {
            *environment = std::mem::take(environment).variable(&name, type_.clone());
        }
        let index = self.variables.0.len();
        self.indices.insert(name.clone(), index);
        self.variables.0.push((name, expression));
        &self.variables.0[index].1
    }

    /// Compiles an expression whose result must have one of the `expected` types. An empty list allows any type.
    pub(crate) fn compile(&self, purpose: Purpose, source: &str, expected: &[Type]) -> Expression {
        let environment = match purpose {
            Purpose::General => &self.general_env,
            Purpose::Message => &self.message_env,
            Purpose::Patch => &self.patch_env,
        };
        let program = match environment.compile(source) {
            Ok(program) => match type_mismatch(program.output_type(), expected) {
                Some(error) => Err(error),
                None => Ok(program),
            },
            Err(issues) => {
                let issues: Vec<String> = issues.iter().map(ToString::to_string).collect();
                Err(format!("compilation failed: {}", issues.join("\n")))
            }
        };
        let variable_names = program.as_ref().ok().into_iter().flat_map(Program::variables);
        let variable_indices = variable_names.filter_map(|name| self.indices.get(name).copied()).collect();
        Expression { source: source.to_owned(), program, variable_indices }
    }

    /// The variables that were declared.
    pub(crate) fn finish(self) -> PolicyVariables {
        self.variables
    }
}

/// The error message if `actual` is not one of the `expected` types.
fn type_mismatch(actual: &Type, expected: &[Type]) -> Option<String> {
    let name = |type_: &Type| if *type_ == Type::NULL { "null_type".to_owned() } else { type_.to_string() };
    match expected {
        _ if expected.is_empty() || expected.contains(actual) => None,
        [one] => Some(format!("must evaluate to {} but got {}", name(one), name(actual))),
        _ => {
            let expected: Vec<String> = expected.iter().map(name).collect();
            Some(format!("must evaluate to one of [{}] but got {}", expected.join(" "), name(actual)))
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
        let variable_names = self.program.as_ref().ok().into_iter().flat_map(Program::variables);
        variable_names.into_iter().any(|name| name.starts_with("authorizer"))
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
        let program = program.map_err(|cause| Failure::Expression(format!("compilation error: {cause}")))?;
        self.evaluate_variables(&expression.variable_indices, budget);
        let resolver = Resolver { activation: self, variable_indices: &expression.variable_indices };
        program.evaluate(&resolver, budget).map_err(|error| match error {
            Error::CostLimit if budget.left() == 0 => Failure::Budget,
            error => Failure::Expression(format!("expression '{}' resulted in error: {error}", expression.source)),
        })
    }

    /// Evaluates the variables in `variable_indices` and their dependencies, in definition order. This is iterative, so
    /// a long chain cannot overflow the stack.
    fn evaluate_variables(&mut self, variable_indices: &[usize], budget: &mut Budget) {
        let PolicyVariables(variables) = self.variables;
        let (mut unevaluated, mut pending) = (BTreeSet::new(), variable_indices.to_vec());
        while let Some(index) = pending.pop() {
            if self.values[index].is_none() && unevaluated.insert(index) {
                pending.extend(&variables[index].1.variable_indices);
            }
        }
        for index in unevaluated {
            let (name, expression) = &variables[index];
            let name = &name[VARIABLE_PREFIX.len()..];
            let value = match &expression.program {
                Ok(program) => program
                    .evaluate(&Resolver { activation: self, variable_indices: &expression.variable_indices }, budget)
                    .map_err(|error| Error::new(format!("composited variable {name:?} fails to evaluate: {error}"))),
                Err(cause) => Err(Error::new(format!("composited variable {name:?} fails to compile: {cause}"))),
            };
            self.values[index] = Some(value);
        }
    }
}

/// Resolves names for one expression. If a variable is defined twice, the latest earlier definition applies.
struct Resolver<'a, 'p, 'v> {
    activation: &'a Activation<'p, 'v>,
    variable_indices: &'a [usize],
}

impl<'v> Variables<'v> for Resolver<'_, '_, 'v> {
    fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Cel<'v>, Error>> {
        if name.starts_with(VARIABLE_PREFIX) {
            let index = self.variable_indices.iter().find(|index| self.activation.variables.0[**index].0 == name)?;
            return self.activation.values[*index].clone();
        }
        self.activation.inputs.value_of(name, budget)
    }
}
