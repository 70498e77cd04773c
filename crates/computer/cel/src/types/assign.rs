//! Which type fits where another is wanted, and what stands for the parameters of a signature.

use super::{Kind, Type};

/// Parameters that a signature may have: `A`, `B`, `C`.
const PARAMETERS: usize = 3;

/// What the parameters of a signature stand for in one call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Substitution([Option<Type>; PARAMETERS]);

impl Substitution {
    /// Whether `have` fits where the signature has `want`. Learns what parameters stand for.
    pub(crate) fn fits(&mut self, want: &Type, have: &Type) -> bool {
        match (&want.kind, &have.kind) {
            (Kind::Parameter(index), _) => {
                let Some(known) = self.0.get_mut(usize::from(*index)) else { return false };
                let joined = match known {
                    Some(known) => join(known, have),
                    None => Some(have.clone()),
                };
                let fits = joined.is_some();
                if fits {
                    *known = joined;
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

    /// `signature` with the parameters replaced. One that nothing is known of is dyn.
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

/// The type of what is of one type or the other, when they go together.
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

/// Whether null fits, too.
fn nullable(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Null | Kind::Object(_) | Kind::Timestamp | Kind::Duration | Kind::Optional(_) | Kind::Opaque(_)
    )
}
