//! Type assignability and inference of type parameters.

use super::{Kind, Type};

/// Number of type parameters: `A`, `B` and `C`.
const PARAMETERS: usize = 3;

/// The type parameter bindings of one call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Substitution([Option<Type>; PARAMETERS]);

impl Substitution {
    /// Whether `have` is assignable to `want`. Binds type parameters as a side effect.
    pub(crate) fn fits(&mut self, want: &Type, have: &Type) -> bool {
        match (&want.kind, &have.kind) {
            (Kind::Parameter(index), _) => {
                let Some(bound) = self.0.get_mut(usize::from(*index)) else { return false };
                let joined = match bound {
                    Some(bound) => join(bound, have),
                    None => Some(have.clone()),
                };
                let fits = joined.is_some();
                if fits {
                    *bound = joined;
                }
                fits
            }
            (Kind::List(want), Kind::List(have)) => self.fits(&want.item, &have.item),
            (Kind::Map(want), Kind::Map(have)) => {
                self.fits(&want.key, &have.key) && self.fits(&want.value, &have.value)
            }
            (Kind::Optional(want), Kind::Optional(have)) => self.fits(want, have),
            _ => join(want, have).is_some(),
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
pub(crate) fn join(a: &Type, b: &Type) -> Option<Type> {
    let size = a.size.or(b.size);
    let kind = match (&a.kind, &b.kind) {
        (Kind::Nothing, _) => return Some(b.clone()),
        (_, Kind::Nothing) => return Some(a.clone()),
        (Kind::Dyn, _) | (_, Kind::Dyn) => Kind::Dyn,
        (Kind::Null, other) | (other, Kind::Null) if nullable(other) => other.clone(),
        (Kind::List(x), Kind::List(y)) => return Some(Type::list(join(&x.item, &y.item)?).sized(size)),
        (Kind::Map(x), Kind::Map(y)) => {
            return Some(Type::map_of(join(&x.key, &y.key)?, join(&x.value, &y.value)?).sized(size));
        }
        (Kind::Optional(x), Kind::Optional(y)) => return Some(Type::optional(join(x, y)?).sized(size)),
        _ if a == b => a.kind.clone(),
        _ => return None,
    };
    Some(Type { kind, size })
}

/// Whether null is assignable to the type.
fn nullable(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Null | Kind::Object(_) | Kind::Timestamp | Kind::Duration | Kind::Optional(_) | Kind::Opaque(_)
    )
}
