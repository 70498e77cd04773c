//! Type-checks comprehension macros such as `all`, `map` and `filter`.

use super::{Checker, Typed};
use crate::bounds::Bounds;
use crate::library::cost::fold;
use crate::program::{self, Node};
use crate::syntax::{Fold, Operation};
use crate::types::{Kind, Type, join};

impl Checker<'_> {
    pub(super) fn fold(&mut self, at: usize, expr: &Fold) -> Typed {
        let range = self.check(&expr.range);
        let pairs = expr.variables.len() == 2;
        let types = match &range.type_.kind {
            Kind::Dyn | Kind::Nothing => (Type::DYN, Type::DYN),
            Kind::List(list) if pairs => (Type::INT, list.item.clone()),
            Kind::List(list) => (list.item.clone(), Type::DYN),
            Kind::Map(map) if expr.operation != Operation::Sort => (map.key.clone(), map.value.clone()),
            _ => {
                let type_ = &range.type_;
                let message = format!(
                    "expression of type '{type_}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                return self.issue(expr.range.at, message);
            }
        };
        let outer = self.locals.len();
        self.locals.extend(expr.variables.iter().cloned().zip([types.0.clone(), types.1]));
        let filter = expr.filter.as_ref().map(|filter| (filter.at, self.check(filter)));
        let body = self.check(&expr.body);
        self.locals.truncate(outer);

        let tested = match (&filter, expr.operation) {
            (Some((at, filter)), _) => Some((*at, &filter.type_)),
            (None, Operation::All | Operation::Exists | Operation::ExistsOne | Operation::Filter) => {
                Some((expr.body.at, &body.type_))
            }
            _ => None,
        };
        if let Some((at, type_)) = tested
            && join(type_, &Type::BOOL).is_none()
        {
            let message = format!("expected type 'bool' but found '{type_}'");
            return self.issue(at, message);
        }

        let size = range.type_.size;
        // A filter can remove any number of items.
        let kept = if filter.is_some() || expr.operation == Operation::Filter { Bounds::up_to(size.max) } else { size };
        let type_ = match expr.operation {
            Operation::All | Operation::Exists | Operation::ExistsOne => Type::BOOL,
            Operation::Filter => Type::list(types.0).sized(kept),
            Operation::List => Type::list(body.type_.clone()).sized(kept),
            Operation::Values => Type::map_of(types.0, body.type_.clone()).sized(kept),
            Operation::Entries => match &body.type_.kind {
                Kind::Map(_) => body.type_.clone().sized(kept),
                Kind::Dyn | Kind::Nothing => Type::DYN,
                _ => {
                    return self.no_overload(at, "cel.@mapInsert", false, &[body]);
                }
            },
            Operation::Sort if !is_comparable(&body.type_) => {
                return self.no_overload(at, "@sortByAssociatedKeys", true, &[range, body]);
            }
            Operation::Sort => range.type_.clone(),
        };

        let units = fold(expr.operation, filter.is_some());
        let each = match &filter {
            Some((_, filter)) => {
                let extra = Bounds { min: 0, max: body.cost.max.saturating_add(units.kept) };
                filter.cost.plus(extra)
            }
            None => body.cost.plus(Bounds::up_to(units.kept)),
        };
        let mut cost =
            range.cost.plus(size.times(each.plus(Bounds::exactly(units.item)))).plus(Bounds::exactly(units.once));
        if expr.operation == Operation::Sort {
            cost = cost.plus(size.times(size).times(Bounds::exactly(2)));
        }
        let fold = program::Fold {
            operation: expr.operation,
            range: range.node,
            pairs,
            filter: filter.map(|(_, filter)| filter.node),
            body: body.node,
        };
        Typed { node: Node::Fold(Box::new(fold)), type_, cost }
    }
}

/// Whether values of a type have an order.
fn is_comparable(type_: &Type) -> bool {
    matches!(
        type_.kind,
        Kind::Dyn
            | Kind::Nothing
            | Kind::Bool
            | Kind::Int
            | Kind::Uint
            | Kind::Double
            | Kind::String
            | Kind::Bytes
            | Kind::Timestamp
            | Kind::Duration
    )
}
