//! Computes the next replica count of each ReplicaSet of a Deployment.

use super::history::{MAX_REPLICAS, recorded_replicas};
use crate::meta::{annotation, name, uid};
use crate::template;
use k8s_openapi::api::apps::v1::{DeploymentSpec, ReplicaSet};
use std::sync::Arc;

/// The new replica count of a ReplicaSet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scale {
    pub(super) name: String,
    pub(super) replicas: i32,
}

type Sets = [Arc<ReplicaSet>];

pub(super) fn desired_replicas(spec: &DeploymentSpec) -> i32 {
    spec.replicas.unwrap_or(1).max(0)
}

pub(super) fn is_recreate(spec: &DeploymentSpec) -> bool {
    spec.strategy.as_ref().is_some_and(|strategy| strategy.type_.as_deref() == Some("Recreate"))
}

/// `maxSurge` and `maxUnavailable` as counts; zero surge and all unavailable for Recreate.
pub(super) fn rollout_limits(spec: &DeploymentSpec) -> (i32, i32) {
    if is_recreate(spec) {
        return (0, desired_replicas(spec));
    }
    let rolling = spec.strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let (max_surge, max_unavailable) = crate::scale::rollout_limits(
        rolling.and_then(|rolling| rolling.max_surge.as_ref()),
        rolling.and_then(|rolling| rolling.max_unavailable.as_ref()),
        desired_replicas(spec),
    );
    (max_surge, max_unavailable.min(desired_replicas(spec)))
}

/// The ReplicaSet's `spec.replicas`.
pub(super) fn replicas(set: &ReplicaSet) -> i32 {
    set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1).max(0)
}

/// The ReplicaSet's `status.replicas`.
pub(super) fn status_replicas(set: &ReplicaSet) -> i32 {
    set.status.as_ref().map_or(0, |status| status.replicas.max(0))
}

pub(super) fn available_replicas(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|status| status.available_replicas).unwrap_or(0).max(0)
}

/// The oldest ReplicaSet that matches the Deployment's template.
pub(super) fn current_set<'a>(spec: &DeploymentSpec, sets: &'a Sets) -> Option<&'a Arc<ReplicaSet>> {
    sets.iter().find(|set| {
        let template = set.spec.as_ref().and_then(|spec| spec.template.as_ref());
        template.is_some_and(|template| template::equal_ignoring_hash(template, &spec.template))
    })
}

/// A saturating sum over ReplicaSets.
pub(super) fn sum<'a>(sets: impl IntoIterator<Item = &'a Arc<ReplicaSet>>, count: impl Fn(&ReplicaSet) -> i32) -> i32 {
    sets.into_iter().map(|set| count(set)).fold(0, i32::saturating_add)
}

fn split_current_and_old<'a>(
    spec: &DeploymentSpec,
    sets: &'a Sets,
) -> (Option<&'a Arc<ReplicaSet>>, Vec<&'a Arc<ReplicaSet>>) {
    let current = current_set(spec, sets);
    let old =
        sets.iter().filter(|set| current.is_none_or(|current| uid(&current.metadata) != uid(&set.metadata))).collect();
    (current, old)
}

/// The initial replica count of a new ReplicaSet.
pub(super) fn initial_replicas(spec: &DeploymentSpec, sets: &Sets) -> i32 {
    if is_recreate(spec) {
        return desired_replicas(spec);
    }
    let max_replicas = desired_replicas(spec).saturating_add(rollout_limits(spec).0);
    max_replicas.saturating_sub(sum(sets, replicas)).clamp(0, desired_replicas(spec))
}

/// Scales only the current ReplicaSet.
pub(super) fn scale_current(spec: &DeploymentSpec, sets: &Sets, replicas: i32) -> Vec<Scale> {
    current_set(spec, sets)
        .map(|current| Scale { name: name(&current.metadata).to_owned(), replicas })
        .into_iter()
        .collect()
}

/// One step of a rolling update: scales the new ReplicaSet up within `maxSurge`, or else the old ones down within
/// `maxUnavailable`.
pub(super) fn rolling_update_step(spec: &DeploymentSpec, sets: &Sets) -> Vec<Scale> {
    let (Some(current), old) = split_current_and_old(spec, sets) else { return Vec::new() };
    let (max_surge, max_unavailable) = rollout_limits(spec);
    let desired = desired_replicas(spec);
    let current_replicas = replicas(current);
    let total_replicas = sum(sets, replicas);
    if current_replicas > desired {
        return scale_current(spec, sets, desired);
    }
    if current_replicas < desired {
        let headroom =
            desired.saturating_add(max_surge).saturating_sub(total_replicas).clamp(0, desired - current_replicas);
        if headroom > 0 {
            return scale_current(spec, sets, current_replicas + headroom);
        }
    }
    let min_available = desired - max_unavailable;
    let new_unavailable = (current_replicas - available_replicas(current)).max(0);
    let mut scale_down_budget = (total_replicas - min_available).saturating_sub(new_unavailable);
    let mut scales: Vec<Scale> = Vec::new();
    let mut remaining: Vec<(&Arc<ReplicaSet>, i32)> = old.iter().map(|set| (*set, replicas(set))).collect();
    // Remove unavailable replicas first, which does not reduce availability.
    for (set, count) in &mut remaining {
        let unhealthy = (*count - available_replicas(set)).clamp(0, scale_down_budget.max(0));
        *count -= unhealthy;
        scale_down_budget -= unhealthy;
    }
    // Apply the limit to both spec and status, because the status may lag.
    let mut scale_down_budget = scale_down_budget.min(sum(sets, available_replicas) - min_available);
    for (set, count) in &mut remaining {
        let removed = (*count).min(available_replicas(set)).clamp(0, scale_down_budget.max(0));
        *count -= removed;
        scale_down_budget -= removed;
    }
    for (set, count) in remaining {
        if count != replicas(set) {
            scales.push(Scale { name: name(&set.metadata).to_owned(), replicas: count });
        }
    }
    scales
}

/// Distributes a change in `spec.replicas` among the ReplicaSets in proportion to their sizes.
pub(super) fn scale_proportionally(spec: &DeploymentSpec, sets: &Sets) -> Vec<Scale> {
    let (current, _) = split_current_and_old(spec, sets);
    let active: Vec<&Arc<ReplicaSet>> = sets.iter().filter(|set| replicas(set) > 0).collect();
    let scale_to = |set: &ReplicaSet, replicas: i32| Scale { name: name(&set.metadata).to_owned(), replicas };
    match active[..] {
        // No ReplicaSet is active, so scale up the current one.
        [] => return current.map(|current| scale_to(current, desired_replicas(spec))).into_iter().collect(),
        [only] => return vec![scale_to(only, desired_replicas(spec))],
        _ => {}
    }
    if let Some(current) = current
        && replicas(current) == desired_replicas(spec)
        && available_replicas(current) == desired_replicas(spec)
    {
        // The rollout is complete, so scale the old ReplicaSets to zero.
        return active
            .iter()
            .filter(|set| uid(&set.metadata) != uid(&current.metadata))
            .map(|set| scale_to(set, 0))
            .collect();
    }
    if is_recreate(spec) {
        return Vec::new();
    }
    let total_replicas = sum(active.iter().copied(), replicas);
    let allowed_replicas =
        if desired_replicas(spec) > 0 { desired_replicas(spec).saturating_add(rollout_limits(spec).0) } else { 0 };
    let mut undistributed = allowed_replicas - total_replicas;
    let mut by_size = active;
    // Largest first. The sort is stable, so ties stay oldest first.
    by_size.sort_by_key(|set| -replicas(set));
    let mut new_counts: Vec<(&ReplicaSet, i32)> = Vec::new();
    for set in by_size {
        let max_replicas =
            annotation(&set.metadata, MAX_REPLICAS).and_then(|max_replicas| max_replicas.parse::<i32>().ok());
        let max_replicas = max_replicas
            .or_else(|| recorded_replicas(set))
            .filter(|max_replicas| *max_replicas > 0)
            .unwrap_or(total_replicas);
        let exact = f64::from(replicas(set)) * f64::from(allowed_replicas) / f64::from(max_replicas.max(1));
        #[allow(clippy::cast_possible_truncation)]
        let delta = exact.round() as i32 - replicas(set);
        let delta = if undistributed >= 0 { delta.clamp(0, undistributed) } else { delta.clamp(undistributed, 0) };
        undistributed -= delta;
        new_counts.push((set, replicas(set).saturating_add(delta).max(0)));
    }
    if let Some((_, largest)) = new_counts.first_mut() {
        *largest = largest.saturating_add(undistributed).max(0);
    }
    new_counts
        .into_iter()
        .filter(|(set, count)| *count != replicas(set))
        .map(|(set, count)| scale_to(set, count))
        .collect()
}

/// Whether all desired replicas are updated and available, and no old replica remains.
pub(super) fn is_complete(spec: &DeploymentSpec, sets: &Sets) -> bool {
    let total_replicas = sum(sets, status_replicas);
    current_set(spec, sets).is_some_and(|current| {
        status_replicas(current) == desired_replicas(spec)
            && total_replicas == desired_replicas(spec)
            && available_replicas(current) == desired_replicas(spec)
    })
}
