//! Type-checks comprehension macros such as `all`, `map` and `filter`.

use super::{Checker, TypedExpr};
use crate::bounds::Bounds;
use crate::library::cost::comprehension_cost;
use crate::program::{self, Node};
use crate::syntax::{Comprehension, Operation};
use crate::types::{Kind, Type, common_type};

impl Checker<'_> {
    pub(super) fn check_comprehension(&mut self, offset: usize, expr: &Comprehension) -> TypedExpr {
        let range = self.check(&expr.range);
        let has_two_variables = expr.variables.len() == 2;
        let (first_variable_type, second_variable_type) = match &range.type_.kind {
            Kind::Dyn | Kind::Bottom => (self.dynamic_element(), self.dynamic_element()),
            Kind::List(list) if has_two_variables => (Type::INT, list.item.clone()),
            Kind::List(list) => (list.item.clone(), Type::DYN),
            Kind::Map(map) if expr.operation != Operation::Sort => (map.key.clone(), map.value.clone()),
            _ => {
                let type_ = &range.type_;
                let message = format!(
                    "expression of type '{type_}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                return self.report(expr.range.offset, message);
            }
        };
        let outer_local_count = self.locals.len();
        self.locals.extend(expr.variables.iter().cloned().zip([first_variable_type.clone(), second_variable_type]));
        let filter = expr.filter.as_ref().map(|filter| (filter.offset, self.check(filter)));
        let body = self.check(&expr.body);
        self.locals.truncate(outer_local_count);

        let predicate = match (&filter, expr.operation) {
            (Some((offset, filter)), _) => Some((*offset, &filter.type_)),
            (None, Operation::All | Operation::Exists | Operation::ExistsOne | Operation::Filter) => {
                Some((expr.body.offset, &body.type_))
            }
            _ => None,
        };
        if let Some((offset, type_)) = predicate
            && common_type(type_, &Type::BOOL).is_none()
        {
            let message = format!("expected type 'bool' but found '{type_}'");
            return self.report(offset, message);
        }

        let size = range.type_.size;
        // A filter can remove any number of items.
        let result_size =
            if filter.is_some() || expr.operation == Operation::Filter { Bounds::up_to(size.max) } else { size };
        let type_ = match expr.operation {
            Operation::All | Operation::Exists | Operation::ExistsOne => Type::BOOL,
            Operation::Filter => Type::list(first_variable_type).with_size(result_size),
            Operation::List => Type::list(body.type_.clone()).with_size(result_size),
            Operation::Values => Type::map_of(first_variable_type, body.type_.clone()).with_size(result_size),
            Operation::Entries => match &body.type_.kind {
                Kind::Map(_) => body.type_.clone().with_size(result_size),
                Kind::Dyn | Kind::Bottom => Type::DYN,
                _ => {
                    return self.report_no_overload(offset, "cel.@mapInsert", false, &[body]);
                }
            },
            Operation::Sort if !is_comparable(&body.type_) => {
                return self.report_no_overload(offset, "@sortByAssociatedKeys", true, &[range, body]);
            }
            Operation::Sort => range.type_.clone(),
        };

        let overhead = comprehension_cost(expr.operation, filter.is_some());
        let iteration_cost = match &filter {
            Some((_, filter)) => {
                let body_cost = Bounds { min: 0, max: body.cost.max.saturating_add(overhead.per_selected_item) };
                filter.cost.plus(body_cost)
            }
            None => body.cost.plus(Bounds::up_to(overhead.per_selected_item)),
        };
        let mut cost = range
            .cost
            .plus(size.times(iteration_cost.plus(Bounds::exactly(overhead.per_item))))
            .plus(Bounds::exactly(overhead.setup));
        if expr.operation == Operation::Sort {
            // Sorting is charged two comparisons for every pair of items.
            cost = cost.plus(size.times(size).times(Bounds::exactly(2)));
        }
        let comprehension = program::Comprehension {
            operation: expr.operation,
            range: range.node,
            has_two_variables,
            filter: filter.map(|(_, filter)| filter.node),
            body: body.node,
        };
        TypedExpr { node: Node::Comprehension(Box::new(comprehension)), type_, cost }
    }
}

/// Whether values of a type have an order.
fn is_comparable(type_: &Type) -> bool {
    matches!(
        type_.kind,
        Kind::Dyn
            | Kind::Bottom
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
