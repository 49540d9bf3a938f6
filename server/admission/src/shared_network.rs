//! Admits a pod that joins the network namespace of another pod, its owner. It reaches the owner's
//! loopback interface and acts with the owner's address, so it requires what an exec there requires.

use boss_proto::{
    features::Feature,
    intent::SandboxClass,
    key::Key,
    kind::Kind,
    shared_network, sysctls,
    v1::{Network, Pod, PodSpec},
};
use boss_raft_state::{Record, View};
use boss_server_access::{auth::Role, error::Refusal};
use boss_server_objects::network_policy::has_own_network;

use super::{AdmissionContext, Report, sandbox_access::check_port_access};

const FIELD: &str = "spec.network.owner";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

impl AdmissionContext<'_> {
    /// Checks a pod that has or had an owner, and restricts a new one to the owner's node.
    pub(super) fn prepare_shared_network(
        &self,
        key: &Key,
        old: Option<&Pod>,
        pod: &mut Pod,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let Some(spec) = &mut pod.spec else { return Ok(()) };
        let old = old.and_then(|old| old.spec.as_ref());
        let Some(reference) = shared_network::owner(spec).or(old.and_then(shared_network::owner))
        else {
            return Ok(());
        };
        let owner_key = Key::new(Kind::Pod, &*key.namespace, &*reference.name);
        if let Some(old) = old {
            if old.network != spec.network {
                let hint = "change the owner's network, or create this pod again";
                report.add("spec.network", format!("cannot change together with {FIELD}"), hint);
            }
            let node = old.node_selector.get(HOSTNAME_LABEL).cloned();
            spec.node_selector.extend(node.map(|node| (HOSTNAME_LABEL.to_owned(), node)));
            let has_new_program = old.containers != spec.containers
                || old.init_containers != spec.init_containers
                || old.ephemeral_containers != spec.ephemeral_containers;
            if has_new_program {
                check_port_access(self.view, self.identity, &owner_key)?;
            }
            return Ok(());
        }
        // A controller has more permissions than the user for whom it acts.
        if self.inputs.is_fork || self.identity.role == Role::Controller {
            let problem = "is set, so the pod cannot be forked, reset or created by a controller";
            return Err(Refusal::invalid(FIELD, problem, "create a new pod"));
        }
        check_port_access(self.view, self.identity, &owner_key)?;
        let Some(owner) = owner_of(self.view, &key.namespace, spec) else {
            let problem = format!("no pod {:?} has the uid {:?}", reference.name, reference.uid);
            return Err(Refusal::invalid(FIELD, problem, "set the name and the uid of a pod"));
        };
        let owner_spec = self.shareable_spec(owner)?;
        check_spec(spec, owner_spec, report);
        spec.node_selector.insert(HOSTNAME_LABEL.to_owned(), owner_spec.node_name.clone());
        Ok(())
    }

    fn shareable_spec<'r>(&self, owner: &'r Record) -> Result<&'r PodSpec, Refusal> {
        let spec = owner.pod().filter(|pod| has_own_network(pod)).and_then(|pod| pod.spec.as_ref());
        let is_supported = self
            .provider_of(owner)
            .is_some_and(|provider| Feature::SharedNetwork.is_offered_by(provider));
        let (problem, hint) = match spec {
            Some(spec) if is_supported => return Ok(spec),
            None => ("has no network of its own", "choose a pod with the network mode nat"),
            Some(spec) if spec.node_name.is_empty() => {
                ("has no node yet", "wait until it is scheduled")
            }
            Some(_) => (
                "has a provider that cannot share its network",
                "use the built-in provider of the class container, and upgrade the node's agent",
            ),
        };
        Err(Refusal::invalid(FIELD, format!("pod {} {problem}", owner.key.name), hint))
    }
}

/// Rejects the settings that would be ignored, or would change the owner's network.
fn check_spec(spec: &PodSpec, owner: &PodSpec, report: &mut Report) {
    let (Some(network), Some(rules)) = (&spec.network, &owner.network) else { return };
    let Network { mode, egress, deny, credentials, proxy, groups, owner: _ } = network;
    let mut ports =
        spec.containers.iter().chain(&spec.init_containers).flat_map(|container| &container.ports);
    let entries = spec.security_context.iter().flat_map(|context| &context.sysctls);
    let mut names = entries.filter_map(|entry| sysctls::safe(&entry.name));
    for (conflicts, field) in [
        // An admission policy may give all pods the same lists.
        (!egress.is_empty() && *egress != rules.egress, "spec.network.egress"),
        (!deny.is_empty() && *deny != rules.deny, "spec.network.deny"),
        (proxy.is_some(), "spec.network.proxy"),
        (!credentials.is_empty(), "spec.network.credentials"),
        (!groups.is_empty(), "spec.network.groups"),
        (ports.any(|port| port.host_port != 0), "spec.containers[*].ports[*].hostPort"),
        (names.any(sysctls::is_network_sysctl), "spec.securityContext.sysctls"),
    ] {
        if conflicts {
            report.add(field, format!("conflicts with {FIELD}"), "set it on the owner instead");
        }
    }
    if *mode != rules.mode {
        report.add("spec.network.mode", format!("conflicts with {FIELD}"), "use nat");
    }
    if SandboxClass::resolve(spec) != Ok(SandboxClass::Container) {
        report.add(FIELD, "is supported only in the class container", "connect by name instead");
    }
}

/// Returns the owner of the network that a pod of this namespace joins, if it still exists.
pub(super) fn owner_of<'v>(view: &'v View, namespace: &str, spec: &PodSpec) -> Option<&'v Record> {
    let reference = shared_network::owner(spec)?;
    let owner = view.get(&Key::new(Kind::Pod, namespace, &*reference.name))?;
    (owner.metadata().uid == reference.uid).then_some(&**owner)
}
