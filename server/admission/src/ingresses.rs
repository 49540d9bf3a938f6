//! Admission of Ingresses beyond validation: authorizes access to their TLS Secrets, and warns if
//! they are not served.

use std::collections::BTreeSet;

use boss_proto::{key::Key, kind::Kind, v1::Ingress};
use boss_proxy::ingress::claim_hosts;
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;
use boss_server_objects::ingress;

use super::AdmissionContext;

/// The policy name under which the warnings are recorded. No real policy can have it.
const WARNING_SOURCE: &str = "system:ingresses";
/// The second-level labels of country-code public suffixes, such as `co` in `co.uk`.
const REGISTRY_LABELS: [&str; 9] = ["ac", "co", "com", "edu", "gov", "ne", "net", "or", "org"];

impl AdmissionContext<'_> {
    /// The author of an Ingress decides which pods receive the traffic that its certificates
    /// protect, and so must be allowed to read them.
    pub(super) fn check_ingress(
        &self,
        key: &Key,
        old: Option<&Ingress>,
        new: &Ingress,
    ) -> Result<(), Refusal> {
        if old.is_some_and(|old| old.spec == new.spec) {
            return Ok(());
        }
        self.check_hosts(old, new)?;
        let names = new.spec.iter().flat_map(|spec| &spec.tls).map(|tls| &*tls.secret_name);
        for name in names.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>() {
            let secret = Key::new(Kind::Secret, &*key.namespace, name);
            let decision =
                self.view.authorize(self.caller, &Attributes::for_object("get", &secret));
            if !decision.allowed {
                let reason = format!("the Ingress uses {secret} for TLS: {}", decision.reason);
                return Err(Refusal::Forbidden { reason });
            }
        }
        if let Some(message) = self.not_served_warning(old, new) {
            self.warn(WARNING_SOURCE, message);
        }
        Ok(())
    }

    /// Checks new hosts only: those that the stored Ingress already has stay valid.
    fn check_hosts(&self, old: Option<&Ingress>, new: &Ingress) -> Result<(), Refusal> {
        let stored = || old.iter().flat_map(|old| &old.spec).flat_map(|spec| &spec.rules);
        let rules = new.spec.iter().flat_map(|spec| &spec.rules).enumerate();
        for (index, rule) in
            rules.filter(|(_, rule)| stored().all(|stored_rule| stored_rule.host != rule.host))
        {
            let host = &rule.host;
            if self.inputs.ingress.is_some_and(|settings| settings.is_reserved(host)) {
                let field = format!("spec.rules[{index}].host");
                let hint = "use another host, or bossctl url";
                return Err(Refusal::invalid(field, "is in the domain of the sandbox proxy", hint));
            }
            let cluster_wide = Attributes::for_collection("create", Kind::Ingress, "");
            if is_wide_wildcard(host) && !self.view.authorize(self.caller, &cluster_wide).allowed {
                let reason = format!(
                    "{host} would prevent other namespaces from using their own domains, and requires permission to \
                     create Ingresses in all namespaces: use your own domain, such as *.example.com"
                );
                return Err(Refusal::Forbidden { reason });
            }
        }
        Ok(())
    }

    fn not_served_warning(&self, old: Option<&Ingress>, new: &Ingress) -> Option<String> {
        let no_effect = |reason| {
            old.is_none().then(|| format!("the Ingress is stored and has no effect yet: {reason}"))
        };
        match self.inputs.ingress {
            None => {
                return no_effect(
                    "the servers have no Ingress listener; see [ingress] in server.toml".to_owned(),
                );
            }
            Some(settings) if !settings.serves(new) => {
                let served = settings.class_names.join(", ");
                return no_effect(format!(
                    "its class is not served; omit the class, or use one of: {served}"
                ));
            }
            Some(_) => {}
        }
        // Metadata and status come from the stored object, because the author does not control
        // them.
        let mut written = old.cloned().unwrap_or_default();
        written.metadata = written.metadata.or_else(|| new.metadata.clone());
        written.spec.clone_from(&new.spec);
        let mut ingresses = ingress::list_ingresses(self.view);
        ingresses.retain(|other| old.is_none_or(|old| other.metadata != old.metadata));
        ingresses.push(&written);
        ingress::describe_host_conflicts(&claim_hosts(&ingresses).pop()?.refused)
    }
}

/// Returns whether a wildcard matches entire registrable domains, as `*.com` and `*.co.uk` do.
fn is_wide_wildcard(host: &str) -> bool {
    host.strip_prefix("*.").is_some_and(|parent| {
        parent
            .split_once('.')
            .is_none_or(|(label, top)| top.len() == 2 && REGISTRY_LABELS.contains(&label))
    })
}

/// Keeps the stored `status.hosts`. Only the leader may write that field, because a forged value
/// could take over a host from another namespace.
pub(super) fn keep_hosts(stored: &Ingress, new: &mut Ingress) {
    let hosts = stored.status.as_ref().map(|status| status.hosts.clone());
    new.status.get_or_insert_default().hosts = hosts.unwrap_or_default();
}
