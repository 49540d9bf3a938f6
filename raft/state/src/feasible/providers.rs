//! Selects the providers of a node that could run a pod, by class, artifact, isolation, network,
//! features, health and capacity.

use boss_proto::{
    features::{self, Needed},
    intent::{ArtifactType, Isolation, NetworkMode, SandboxClass},
    v1::{Node, PodSpec, Provider},
};

use super::{NodeUsage, Rejected};

struct ProviderRequirements {
    class: SandboxClass,
    /// Alternative classes that the scheduler may choose.
    candidates: Vec<SandboxClass>,
    has_handler: bool,
    artifact: Option<ArtifactType>,
    min_isolation: Option<Isolation>,
    network: Option<NetworkMode>,
    features: Vec<Needed>,
    operations: Vec<Needed>,
}

impl ProviderRequirements {
    fn from_pod(pod: &PodSpec) -> Result<Self, Rejected> {
        let artifact = pod.artifact.as_ref().map_or("", |artifact| &artifact.r#type);
        let network = pod.network.as_ref().map_or("", |network| &network.mode);
        Ok(Self {
            class: SandboxClass::resolve(pod)
                .map_err(|problem| Rejected::InvalidSpec(problem.to_string()))?,
            candidates: pod
                .candidate_classes
                .iter()
                .filter_map(|class| class.parse().ok())
                .collect(),
            has_handler: !pod.runtime_handler.is_empty(),
            artifact: parse_optional("spec.artifact.type", artifact)?,
            min_isolation: parse_optional("spec.isolation", &pod.isolation)?,
            network: parse_optional("spec.network.mode", network)?,
            features: features::features_of(pod),
            operations: operations(pod),
        })
    }

    /// The class in which this provider would run the pod. A provider that normally needs a
    /// RuntimeClass also accepts a container that requires more than namespace isolation, because
    /// no default provider could run it.
    fn class_of(&self, provider: &Provider) -> Option<SandboxClass> {
        let needs_more_isolation =
            self.min_isolation.is_some_and(|min_isolation| min_isolation > Isolation::Namespaced);
        let mut classes = std::iter::once(self.class).chain(self.candidates.iter().copied());
        classes.find(|class| {
            let allows_handler =
                self.has_handler || (needs_more_isolation && *class == SandboxClass::Container);
            contains(&provider.classes, class.as_str())
                || (allows_handler && contains(&provider.handler_classes, class.as_str()))
        })
    }

    fn requirement_list(&self) -> Vec<Requirement<'_>> {
        let class = Some(Requirement::Class(self));
        let rest = [
            self.artifact.map(Requirement::Artifact),
            self.min_isolation.map(Requirement::Isolation),
            self.network.map(Requirement::Network),
        ];
        let features =
            self.features.iter().filter(|needed| needed.feature.is_required_of_providers());
        let rest = rest.into_iter().flatten().chain(features.map(Requirement::Feature));
        let rest = rest.chain(self.operations.iter().map(Requirement::Operation));
        class.into_iter().chain(rest).collect()
    }
}

/// The features that a provider is assumed to have unless it lists them in `Provider.unsupported`.
/// That field is stored only since apply version 9, so earlier log entries are not affected.
fn operations(pod: &PodSpec) -> Vec<Needed> {
    let mut needed = features::operations_of(pod);
    let containers = pod.containers.iter().chain(&pod.init_containers);
    let resources = containers.flat_map(|container| &container.resources).chain(&pod.resources);
    let mut lists =
        resources.flat_map(|resources| resources.requests.iter().chain(&resources.limits));
    if lists.any(|list| !matches!(list.gpu.as_str(), "" | "0")) {
        let field = "resources.limits.gpu".to_owned();
        needed.push(Needed { feature: features::Feature::Devices, field });
    }
    needed
}

fn parse_optional<T: std::str::FromStr<Err: std::fmt::Display>>(
    field: &str,
    text: &str,
) -> Result<Option<T>, Rejected> {
    match text {
        "" => Ok(None),
        _ => text
            .parse()
            .map(Some)
            .map_err(|error| Rejected::InvalidSpec(format!("{field}: {error}"))),
    }
}

/// The class in which a provider that fits the pod runs it.
#[must_use]
pub fn class_for(pod: &PodSpec, provider: &Provider) -> Option<SandboxClass> {
    if pod.candidate_classes.is_empty() {
        return SandboxClass::resolve(pod).ok();
    }
    ProviderRequirements::from_pod(pod).ok()?.class_of(provider)
}

/// Filters the node's providers by one requirement after another.
pub(super) fn feasible_providers<'n>(
    pod: &PodSpec,
    node: &'n Node,
    used: &NodeUsage,
    rejected: &mut Vec<Rejected>,
) -> Vec<&'n Provider> {
    let requirements = match ProviderRequirements::from_pod(pod) {
        Ok(requirements) => requirements,
        Err(reason) => {
            rejected.push(reason);
            return Vec::new();
        }
    };
    match filter_providers(&requirements, &pod.runtime_handler, node, used) {
        Ok(providers) => providers,
        Err(reasons) => {
            rejected.extend(reasons);
            Vec::new()
        }
    }
}

fn filter_providers<'n>(
    requirements: &ProviderRequirements,
    handler: &str,
    node: &'n Node,
    used: &NodeUsage,
) -> Result<Vec<&'n Provider>, Vec<Rejected>> {
    let capabilities = node.status.as_ref().and_then(|status| status.runtime_capabilities.as_ref());
    let all = capabilities.map_or(&[][..], |capabilities| &capabilities.providers).iter();
    let all: Vec<_> =
        all.filter(|provider| handler.is_empty() || provider.name == handler).collect();
    if all.is_empty() && !handler.is_empty() {
        return Err(vec![Rejected::Handler { handler: handler.to_owned() }]);
    }
    let parts = requirements.requirement_list();
    let mut providers = all.clone();
    for requirement in &parts {
        providers = match retain_providers(providers, |provider| requirement.is_met_by(provider)) {
            Some(retained) => retained,
            None => return Err(unmet_requirements(&parts, requirement, &all)),
        };
    }
    let reasons: Vec<_> =
        providers.iter().filter_map(|provider| unavailability(provider, used)).collect();
    retain_providers(providers, |provider| unavailability(provider, used).is_none()).ok_or(reasons)
}

/// The requirements that no provider of the node meets, plus the one that eliminated the last
/// provider.
fn unmet_requirements(
    parts: &[Requirement<'_>],
    last: &Requirement<'_>,
    providers: &[&Provider],
) -> Vec<Rejected> {
    let is_unmet = |requirement: &&Requirement<'_>| {
        !providers.iter().any(|provider| requirement.is_met_by(provider))
    };
    // A healthy provider of the right class may explain why it lacks something.
    let fits = |provider: &&&Provider| {
        let class = parts.first().is_none_or(|class| class.is_met_by(provider));
        class && provider.healthy && !provider.reason.is_empty()
    };
    let reason = providers.iter().find(fits).map_or("", |provider| &provider.reason);
    let mut rejected: Vec<_> =
        parts.iter().filter(is_unmet).map(|requirement| requirement.rejected(reason)).collect();
    if !rejected.contains(&last.rejected(reason)) {
        rejected.push(last.rejected(reason));
    }
    rejected
}

/// One requirement on a provider.
#[derive(Clone, Copy)]
enum Requirement<'a> {
    Class(&'a ProviderRequirements),
    Artifact(ArtifactType),
    Isolation(Isolation),
    Network(NetworkMode),
    Feature(&'a Needed),
    Operation(&'a Needed),
}

impl Requirement<'_> {
    fn is_met_by(&self, provider: &Provider) -> bool {
        match self {
            Self::Class(requirements) => requirements.class_of(provider).is_some(),
            Self::Artifact(artifact) => contains(&provider.artifact_types, artifact.as_str()),
            Self::Isolation(min_isolation) => offers_isolation(provider, *min_isolation),
            Self::Network(mode) => contains(&provider.network_modes, mode.as_str()),
            Self::Feature(needed) => contains(&provider.features, needed.feature.as_str()),
            Self::Operation(needed) => !contains(&provider.unsupported, needed.feature.as_str()),
        }
    }

    fn rejected(&self, reason: &str) -> Rejected {
        match *self {
            Self::Class(requirements) => Rejected::Class { class: requirements.class },
            Self::Artifact(artifact) => Rejected::Artifact { artifact },
            Self::Isolation(min_isolation) => Rejected::Isolation { floor: min_isolation },
            Self::Network(mode) => Rejected::Network { mode, reason: reason.to_owned() },
            Self::Feature(Needed { feature, field })
            | Self::Operation(Needed { feature, field }) => {
                Rejected::Feature { feature: *feature, field: field.clone() }
            }
        }
    }
}

/// The providers that pass, or `None` if none does.
fn retain_providers(
    providers: Vec<&Provider>,
    passes: impl Fn(&Provider) -> bool,
) -> Option<Vec<&Provider>> {
    let retained: Vec<_> = providers.into_iter().filter(|provider| passes(provider)).collect();
    (!retained.is_empty()).then_some(retained)
}

fn contains(values: &[String], value: &str) -> bool {
    values.iter().any(|other| other == value)
}

fn offers_isolation(provider: &Provider, min_isolation: Isolation) -> bool {
    provider
        .isolation_levels
        .iter()
        .filter_map(|level| level.parse::<Isolation>().ok())
        .any(|level| level >= min_isolation)
}

/// The reason this provider of the node cannot run another sandbox, if any.
pub(super) fn unavailability_of(name: &str, node: &Node, used: &NodeUsage) -> Option<Rejected> {
    let capabilities = node.status.as_ref()?.runtime_capabilities.as_ref()?;
    let provider = capabilities.providers.iter().find(|provider| provider.name == name)?;
    unavailability(provider, used)
}

fn unavailability(provider: &Provider, used: &NodeUsage) -> Option<Rejected> {
    if !provider.healthy {
        return Some(Rejected::Unhealthy {
            provider: provider.name.clone(),
            reason: provider.reason.clone(),
        });
    }
    let max = provider.concurrency_max;
    let running = used.sandboxes.get(&provider.name).copied().unwrap_or(0);
    (max != 0 && running >= max).then(|| Rejected::Full { provider: provider.name.clone(), max })
}
