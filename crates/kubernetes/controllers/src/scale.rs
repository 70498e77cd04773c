//! Resolves fields that are either a count or a percentage.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The rounding mode for percentages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    Up,
    Down,
}

/// Resolves a count or a percentage of `total`. Invalid values resolve to zero.
pub(crate) fn resolve(value: &IntOrString, total: i32, round: Round) -> i32 {
    match value {
        IntOrString::Int(count) => (*count).max(0),
        IntOrString::String(text) => {
            let Some(percent) = text.strip_suffix('%').and_then(|text| text.parse::<i64>().ok()) else { return 0 };
            let scaled = percent.clamp(0, i64::from(i32::MAX)) * i64::from(total.max(0));
            let count = match round {
                Round::Up => scaled.div_euclid(100) + i64::from(scaled % 100 != 0),
                Round::Down => scaled / 100,
            };
            i32::try_from(count).unwrap_or(i32::MAX)
        }
    }
}

/// Resolves `maxSurge` and `maxUnavailable`. If both are zero, allows one unavailable Pod so that a rollout can
/// progress.
pub(crate) fn rollout_limits(
    max_surge: Option<&IntOrString>,
    max_unavailable: Option<&IntOrString>,
    total: i32,
) -> (i32, i32) {
    let default_limit = IntOrString::String("25%".to_owned());
    let max_surge = resolve(max_surge.unwrap_or(&default_limit), total, Round::Up);
    let max_unavailable = resolve(max_unavailable.unwrap_or(&default_limit), total, Round::Down);
    if max_surge == 0 && max_unavailable == 0 { (0, 1) } else { (max_surge, max_unavailable) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up_or_down() {
        let percent = |text: &str| IntOrString::String(text.to_owned());
        for (value, total, up, down) in [
            (percent("25%"), 10, 3, 2),
            (percent("100%"), 7, 7, 7),
            (percent("0%"), 7, 0, 0),
            (IntOrString::Int(4), 2, 4, 4),
            (IntOrString::Int(-4), 2, 0, 0),
            (percent("many"), 7, 0, 0),
        ] {
            assert_eq!(resolve(&value, total, Round::Up), up, "{value:?}");
            assert_eq!(resolve(&value, total, Round::Down), down, "{value:?}");
        }
    }

    #[test]
    fn surge_and_unavailable_are_never_both_zero() {
        let zero = IntOrString::Int(0);
        assert_eq!(rollout_limits(Some(&zero), Some(&zero), 5), (0, 1));
        assert_eq!(rollout_limits(None, None, 1), (1, 0));
        assert_eq!(rollout_limits(None, None, 4), (1, 1));
    }
}
