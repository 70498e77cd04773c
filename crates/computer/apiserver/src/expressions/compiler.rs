//! Compiles the expressions of a policy or a webhook, and evaluates them over one write.

use super::inputs::Inputs;
use super::request::{NO_VARIABLES, Scope, with_patches};
use cel::{Budget, Environment, Error, Program, Type, Value as Cel, Variables};
use std::collections::{BTreeSet, HashMap};

/// What the variables of a policy are called by.
const PREFIX: &str = "variables.";

/// What all expressions of one kind may cost together: validations, mutations or audit annotations.
pub(crate) const BUDGET: u64 = 10_000_000;

/// An expression with what it stands for. One that cannot be compiled fails when it is evaluated.
#[derive(Debug)]
pub(crate) struct Expression {
    source: String,
    program: Result<Program, String>,
    /// The variables that it reads, by position.
    reads: Vec<usize>,
}

/// Why an expression has no value, in the words of a Kubernetes API server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// Nothing more may be evaluated.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    Budget,
    /// This expression failed.
    #[error("{0}")]
    Expression(String),
}

/// The variables of a policy, in their order. Each may read those before it.
#[derive(Debug, Default)]
pub(crate) struct Composed(Vec<(String, Expression)>);

/// Where the expressions of one policy or webhook are compiled.
#[derive(Debug)]
pub(crate) struct Compiler {
    any: Environment,
    message: Environment,
    patch: Environment,
    /// Positions of the variables so far.
    places: HashMap<String, usize>,
    composed: Composed,
}

/// What an expression is for, which decides what else it may read or make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Conditions, validations, annotations and variables.
    Any,
    /// The message of a refusal, which asks nobody for permissions.
    Message,
    /// A change of the object.
    Patch,
}

impl Compiler {
    pub(crate) fn new(scope: &Scope) -> Self {
        // For the sake of the message about a variable that there is not.
        let variables = |environment: Environment| environment.variable("variables", NO_VARIABLES.clone());
        let any = variables(scope.environment());
        Self {
            message: variables(Scope { authorizer: false, ..scope.clone() }.environment()),
            patch: with_patches(any.clone()),
            any,
            places: HashMap::new(),
            composed: Composed::default(),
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
        let at = self.composed.0.len();
        self.places.insert(name.clone(), at);
        self.composed.0.push((name, expression));
        &self.composed.0[at].1
    }

    /// Compiles an expression that must be of one of these types, or of any if there are none.
    pub(crate) fn compile(&self, purpose: Purpose, source: &str, wanted: &[Type]) -> Expression {
        let environment = match purpose {
            Purpose::Any => &self.any,
            Purpose::Message => &self.message,
            Purpose::Patch => &self.patch,
        };
        let program = match environment.compile(source) {
            Ok(program) => match wrong_type(program.output_type(), wanted) {
                Some(why) => Err(why),
                None => Ok(program),
            },
            Err(issues) => {
                let issues: Vec<String> = issues.iter().map(ToString::to_string).collect();
                Err(format!("compilation failed: {}", issues.join("\n")))
            }
        };
        let read = program.as_ref().ok().into_iter().flat_map(Program::variables);
        let reads = read.filter_map(|name| self.places.get(name).copied()).collect();
        Expression { source: source.to_owned(), program, reads }
    }

    /// The variables that were declared.
    pub(crate) fn finish(self) -> Composed {
        self.composed
    }
}

/// What is wrong with the type of an expression.
fn wrong_type(found: &Type, wanted: &[Type]) -> Option<String> {
    let name = |type_: &Type| if *type_ == Type::NULL { "null_type".to_owned() } else { type_.to_string() };
    match wanted {
        _ if wanted.is_empty() || wanted.contains(found) => None,
        [one] => Some(format!("must evaluate to {} but got {}", name(one), name(found))),
        _ => {
            let wanted: Vec<String> = wanted.iter().map(name).collect();
            Some(format!("must evaluate to one of [{}] but got {}", wanted.join(" "), name(found)))
        }
    }
}

impl Expression {
    /// What it was compiled from.
    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    /// Why it cannot be compiled.
    pub(crate) fn mistake(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }

    /// Whether it asks what somebody may do.
    pub(crate) fn asks_for_permissions(&self) -> bool {
        let read = self.program.as_ref().ok().into_iter().flat_map(Program::variables);
        read.into_iter().any(|name| name.starts_with("authorizer"))
    }
}

impl Composed {
    /// The variables' expressions.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.0.iter().map(|(_, expression)| expression)
    }
}

/// One write, with what the variables of a policy make of it. They are worked out when an expression needs them, and
/// then known.
pub(crate) struct Scene<'p, 'v> {
    inputs: Inputs<'v>,
    composed: &'p Composed,
    known: Vec<Option<Result<Cel<'v>, Error>>>,
}

impl<'p, 'v> Scene<'p, 'v> {
    pub(crate) fn new(inputs: Inputs<'v>, composed: &'p Composed) -> Self {
        Self { inputs, composed, known: vec![None; composed.0.len()] }
    }

    /// The value of an expression.
    pub(crate) fn evaluate(&mut self, expression: &Expression, budget: &mut Budget) -> Result<Cel<'v>, Failure> {
        let program = expression.program.as_ref();
        let program = program.map_err(|why| Failure::Expression(format!("compilation error: {why}")))?;
        self.work_out(&expression.reads, budget);
        let reader = Reader { scene: self, reads: &expression.reads };
        program.evaluate(&reader, budget).map_err(|error| match error {
            Error::CostLimit if budget.left() == 0 => Failure::Budget,
            error => Failure::Expression(format!("expression '{}' resulted in error: {error}", expression.source)),
        })
    }

    /// Works out variables and those that they read, in their order: however long the chain, nothing recurses.
    fn work_out(&mut self, reads: &[usize], budget: &mut Budget) {
        let Composed(variables) = self.composed;
        let (mut missing, mut ahead) = (BTreeSet::new(), reads.to_vec());
        while let Some(at) = ahead.pop() {
            if self.known[at].is_none() && missing.insert(at) {
                ahead.extend(&variables[at].1.reads);
            }
        }
        for at in missing {
            let (name, expression) = &variables[at];
            let name = &name[PREFIX.len()..];
            let value = match &expression.program {
                Ok(program) => program
                    .evaluate(&Reader { scene: self, reads: &expression.reads }, budget)
                    .map_err(|error| Error::new(format!("composited variable {name:?} fails to evaluate: {error}"))),
                Err(why) => Err(Error::new(format!("composited variable {name:?} fails to compile: {why}"))),
            };
            self.known[at] = Some(value);
        }
    }
}

/// What one expression reads: of several variables of one name, the last before it.
struct Reader<'a, 'p, 'v> {
    scene: &'a Scene<'p, 'v>,
    reads: &'a [usize],
}

impl<'v> Variables<'v> for Reader<'_, '_, 'v> {
    fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Cel<'v>, Error>> {
        if name.starts_with(PREFIX) {
            let at = self.reads.iter().find(|at| self.scene.composed.0[**at].0 == name)?;
            return self.scene.known[*at].clone();
        }
        self.scene.inputs.value_of(name, budget)
    }
}
