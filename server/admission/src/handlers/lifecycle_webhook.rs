//! The admission handler of life cycle webhooks.

use boss_base::tls::Trust;
use boss_compat::e2b_events;
use boss_proto::{
    kind::Kind,
    labels,
    lifecycle::{EventType, Format},
    limits::LIFECYCLE_WEBHOOKS_MAX,
    selector::Selector,
    v1::LifecycleWebhook,
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;
use boss_server_objects::webhook_url::Target;

use super::{Handler, Request, builds::require_server};
use crate::Report;

impl Handler for LifecycleWebhook {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        let Some(spec) = &self.spec else { return };
        if let Err(problem) = Target::parse(&spec.url) {
            report.add("spec.url", problem, "use a URL such as https://example.com/events");
        }
        report.check("spec.secretName", labels::check_dns_name(&spec.secret_name));
        let known = match spec.format.parse() {
            Ok(Format::Standard) => EventType::WORDS,
            Ok(Format::E2b) => &e2b_events::TYPES[..],
            Err(_) => return report.add("spec.format", "is unknown", "use Standard or E2B"),
        };
        if let Some(index) = spec.types.iter().position(|name| !known.contains(&name.as_str())) {
            let hint = format!("use one of {}", known.join(", "));
            report.add(format!("spec.types[{index}]"), "is not an event type", hint);
        } else if spec.types.len() > known.len() {
            report.add("spec.types", "has duplicates", "list each type once");
        }
        if let Err(error) = Selector::parse(Kind::Pod, &spec.label_selector, "") {
            report.add(
                "spec.labelSelector",
                error.to_string(),
                "write it like job=train,tier!=test",
            );
        }
        if !spec.ca_bundle.is_empty() && Trust::default().with_pem(&spec.ca_bundle).is_err() {
            report.add(
                "spec.caBundle",
                "has no PEM certificate",
                "omit it to use the system's CAs",
            );
        }
        let others =
            request.context.view.list(Kind::LifecycleWebhook, Some(&request.key.namespace));
        let count = others.filter(|other| other.key != *request.key).count();
        if request.is_create && count >= LIFECYCLE_WEBHOOKS_MAX {
            let problem = format!("already has {LIFECYCLE_WEBHOOKS_MAX} life cycle webhooks");
            report.add("metadata.namespace", problem, "delete one");
        }
    }

    /// The events reveal the namespace's pods to the receiver.
    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        let list_pods = Attributes::for_collection("list", Kind::Pod, &request.key.namespace);
        request.context.authorize(&list_pods)
    }

    fn admit_status(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        require_server(request, "the status of a life cycle webhook")
    }
}
