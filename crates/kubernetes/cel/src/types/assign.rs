//! Type assignability and inference of type parameters.

use super::{Kind, Type};

/// Number of type parameters: `A`, `B` and `C`.
const TYPE_PARAMETER_COUNT: usize = 3;

/// The type parameter bindings of one call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Substitution([Option<Type>; TYPE_PARAMETER_COUNT]);

impl Substitution {
    /// Whether `argument` is assignable to `parameter`. Binds type parameters as a side effect.
    pub(crate) fn is_assignable(&mut self, parameter: &Type, argument: &Type) -> bool {
        match (&parameter.kind, &argument.kind) {
            (Kind::Parameter(index), _) => {
                let Some(binding) = self.0.get_mut(usize::from(*index)) else { return false };
                let joined = match binding {
                    Some(binding) => common_type(binding, argument),
                    None => Some(argument.clone()),
                };
                let is_compatible = joined.is_some();
                if is_compatible {
                    *binding = joined;
                }
                is_compatible
            }
            (Kind::List(parameter), Kind::List(argument)) => self.is_assignable(&parameter.item, &argument.item),
            (Kind::Map(parameter), Kind::Map(argument)) => {
                self.is_assignable(&parameter.key, &argument.key)
                    && self.is_assignable(&parameter.value, &argument.value)
            }
            (Kind::Optional(parameter), Kind::Optional(argument)) => self.is_assignable(parameter, argument),
            _ => common_type(parameter, argument).is_some(),
        }
    }

    /// Substitutes the bindings into `signature`. Unbound parameters become `dyn`.
    pub(crate) fn apply(&self, signature: &Type) -> Type {
        match &signature.kind {
            Kind::Parameter(index) => self.0.get(usize::from(*index)).cloned().flatten().unwrap_or(Type::DYN),
            Kind::List(list) => Type::list(self.apply(&list.item)),
            Kind::Map(map) => Type::map_of(self.apply(&map.key), self.apply(&map.value)),
            Kind::Optional(value) => Type::optional(self.apply(value)),
            _ => signature.clone(),
        }
    }
}

/// Returns the common type of `a` and `b`, or `None` if they are incompatible.
pub(crate) fn common_type(a: &Type, b: &Type) -> Option<Type> {
    let size = a.size.union(b.size);
    let kind = match (&a.kind, &b.kind) {
        (Kind::Bottom, _) => return Some(b.clone()),
        (_, Kind::Bottom) => return Some(a.clone()),
        (Kind::Dyn, _) | (_, Kind::Dyn) => Kind::Dyn,
        (Kind::Null, other) | (other, Kind::Null) if is_nullable(other) => other.clone(),
        (Kind::List(x), Kind::List(y)) => return Some(Type::list(common_type(&x.item, &y.item)?).with_size(size)),
        (Kind::Map(x), Kind::Map(y)) => {
            return Some(Type::map_of(common_type(&x.key, &y.key)?, common_type(&x.value, &y.value)?).with_size(size));
        }
        (Kind::Optional(x), Kind::Optional(y)) => return Some(Type::optional(common_type(x, y)?).with_size(size)),
        _ if a == b => a.kind.clone(),
        _ => return None,
    };
    Some(Type { kind, size })
}

/// Whether null is assignable to the type.
fn is_nullable(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Null | Kind::Object(_) | Kind::Timestamp | Kind::Duration | Kind::Optional(_) | Kind::Opaque(_)
    )
}
