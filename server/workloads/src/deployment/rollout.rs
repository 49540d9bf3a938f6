//! Computes the next size of each ReplicaSet of a Deployment. Pure arithmetic.

use boss_proto::{percent::Count, v1::DeploymentSpec};

/// The pod counts of one ReplicaSet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Size {
    /// The desired number of pods.
    pub(super) desired: u32,
    /// The number of pods that have been ready for long enough.
    pub(super) available: u32,
    /// Whether the set has no pods left, not even terminating ones.
    pub(super) is_empty: bool,
    /// Whether the set has the Deployment's current template.
    pub(super) is_current: bool,
}

/// The strategy by which pods are replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rollout {
    /// Deletes all old pods before creating new ones.
    Recreate {
        /// The Deployment's desired number of pods.
        replicas: u32,
    },
    /// Replaces pods gradually, within limits on surge and unavailability.
    Rolling {
        /// The Deployment's desired number of pods.
        replicas: u32,
        /// The number of pods allowed above the desired one.
        surge: u32,
        /// The number of desired pods that may be unavailable.
        unavailable: u32,
    },
}

impl Rollout {
    /// Reads the strategy from a Deployment's spec.
    pub(super) fn from_spec(spec: &DeploymentSpec) -> Self {
        let replicas = spec.replicas.unwrap_or(1);
        let strategy = spec.strategy.clone().unwrap_or_default();
        if strategy.r#type == "Recreate" {
            return Self::Recreate { replicas };
        }
        let rolling_update = strategy.rolling_update.unwrap_or_default();
        // Validation rejects unparsable values, but one that slipped through must not stop the
        // rollout.
        let count = |text: &str| text.parse().unwrap_or(Count::Percent(25));
        let surge = count(&rolling_update.max_surge).of_rounded_up(replicas);
        let unavailable =
            count(&rolling_update.max_unavailable).of_rounded_down(replicas).min(replicas);
        // With few pods, both percentages may round to zero, which would block the rollout forever.
        let unavailable = if surge == 0 { unavailable.max(1).min(replicas) } else { unavailable };
        Self::Rolling { replicas, surge, unavailable }
    }

    /// Returns how many pods may be unavailable while the Deployment still counts as available.
    pub(super) fn unavailable(self) -> u32 {
        match self {
            Self::Recreate { .. } => 0,
            Self::Rolling { unavailable, .. } => unavailable,
        }
    }

    fn replicas(self) -> u32 {
        match self {
            Self::Recreate { replicas } | Self::Rolling { replicas, .. } => replicas,
        }
    }

    /// Returns the next sizes of the rollout; unchanged if it must wait.
    pub(super) fn next_sizes(self, sizes: &[Size]) -> Vec<u32> {
        let mut next: Vec<u32> = sizes.iter().map(|size| size.desired).collect();
        let Some(current) = sizes.iter().position(|size| size.is_current) else { return next };
        match self {
            Self::Recreate { replicas } => {
                let others = sizes.iter().filter(|size| !size.is_current);
                let are_empty = others.clone().all(|size| size.desired == 0 && size.is_empty);
                next.fill(0);
                next[current] =
                    if are_empty { replicas } else { sizes[current].desired.min(replicas) };
            }
            Self::Rolling { replicas, surge, unavailable } => {
                let total = sum(&next);
                let headroom = u64::from(replicas + surge).saturating_sub(total);
                let missing = replicas.saturating_sub(next[current]);
                let increase = u32::try_from(headroom).unwrap_or(u32::MAX).min(missing);
                next[current] = (next[current] + increase).min(replicas);
                let min_available = u64::from(replicas - unavailable);
                scale_down_old_sets(sizes, &mut next, current, min_available);
            }
        }
        next
    }

    /// Returns the sizes while the Deployment is paused. They are unchanged, except that if no set
    /// has pods, the most recent one gets them all.
    pub(super) fn paused_sizes(self, sizes: &[Size]) -> Vec<u32> {
        let mut next: Vec<u32> = sizes.iter().map(|size| size.desired).collect();
        let Some((_, others)) = sizes.split_last() else { return next };
        let may_start =
            matches!(self, Self::Rolling { .. }) || others.iter().all(|size| size.is_empty);
        if sum(&next) == 0 && may_start {
            next[others.len()] = self.replicas();
        }
        next
    }

    /// Returns the sizes after the Deployment was scaled. Each set keeps its proportion, so that a
    /// broken new template does not get a larger share of the pods.
    pub(super) fn scaled_sizes(self, sizes: &[Size]) -> Vec<u32> {
        let desired: Vec<u32> = sizes.iter().map(|size| size.desired).collect();
        let active = desired.iter().filter(|size| **size > 0).count();
        let total = match self {
            Self::Rolling { replicas, surge, .. } if active > 1 && replicas > 0 => replicas + surge,
            _ => self.replicas(),
        };
        split_proportionally(u64::from(total), &desired)
    }
}

/// Scales down earlier templates: first their unavailable pods, then others as long as enough stay
/// available.
fn scale_down_old_sets(sizes: &[Size], next: &mut [u32], current: usize, min_available: u64) {
    let starting = u64::from(next[current].saturating_sub(sizes[current].available));
    let mut spare = sum(next).saturating_sub(min_available + starting);
    let others: Vec<usize> = (0..sizes.len()).filter(|index| *index != current).collect();
    for index in &others {
        let unavailable =
            u64::from(next[*index].saturating_sub(sizes[*index].available)).min(spare);
        spare -= unavailable;
        next[*index] -= u32::try_from(unavailable).unwrap_or(next[*index]);
    }
    let available: u64 =
        sizes.iter().zip(&*next).map(|(size, next)| u64::from(size.available.min(*next))).sum();
    let mut spare = available.saturating_sub(min_available).min(spare);
    for index in others {
        let decrease = u64::from(next[index]).min(spare);
        spare -= decrease;
        next[index] -= u32::try_from(decrease).unwrap_or(next[index]);
    }
}

fn sum(sizes: &[u32]) -> u64 {
    sizes.iter().map(|size| u64::from(*size)).sum()
}

/// Divides `total` in proportion to `parts`. What rounding leaves goes to the parts with the
/// largest remainders, larger parts first.
fn split_proportionally(total: u64, parts: &[u32]) -> Vec<u32> {
    let parts_total = sum(parts);
    if parts_total == 0 {
        return parts.to_vec();
    }
    let mut shares: Vec<u64> =
        parts.iter().map(|part| total * u64::from(*part) / parts_total).collect();
    let mut by_remainder: Vec<usize> = (0..parts.len()).collect();
    by_remainder.sort_by_key(|index| {
        std::cmp::Reverse((total * u64::from(parts[*index]) % parts_total, parts[*index]))
    });
    let remainder = total - shares.iter().sum::<u64>();
    for index in by_remainder.into_iter().take(usize::try_from(remainder).unwrap_or_default()) {
        shares[index] += 1;
    }
    shares.into_iter().map(|share| u32::try_from(share).unwrap_or(u32::MAX)).collect()
}

#[cfg(test)]
mod tests;
