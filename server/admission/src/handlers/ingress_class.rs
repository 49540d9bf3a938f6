//! The admission handler of IngressClasses, and the default class of Ingresses.

use boss_proto::{kind::Kind, labels, v1};
use boss_raft_state::View;

use super::{Handler, Request};
use crate::Report;

const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const CONTROLLER_LEN_MAX: usize = 250;

impl Handler for v1::IngressClass {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        let Some(spec) = &self.spec else { return };
        let (domain, path) = spec.controller.split_once('/').unwrap_or_default();
        if labels::check_dns_name(domain).is_err()
            || path.is_empty()
            || spec.controller.len() > CONTROLLER_LEN_MAX
        {
            let problem =
                format!("is not a domain and a path of at most {CONTROLLER_LEN_MAX} characters");
            report.add("spec.controller", problem, "use a name such as example.com/ingress");
        }
        let old = request.old::<Self>().and_then(|old| old.spec.as_ref());
        if old.is_some_and(|old| old.controller != spec.controller) {
            report.add("spec.controller", "cannot change", "delete the class and create it again");
        }
        let Some(parameters) = &spec.parameters else { return };
        for (field, value) in [("kind", &parameters.kind), ("name", &parameters.name)] {
            if value.is_empty() {
                report.add(format!("spec.parameters.{field}"), "is empty", "specify the object");
            }
        }
        match (&*parameters.scope, &*parameters.namespace) {
            ("Cluster", "") => {}
            ("Namespace", name) => {
                report.check("spec.parameters.namespace", labels::check_name(name))
            }
            (scope, _) => report.add(
                "spec.parameters.scope",
                format!("is {scope:?}"),
                "use Namespace with a namespace, or Cluster without one",
            ),
        }
    }
}

/// Gives an Ingress without a class the newest default class.
pub(super) fn fill_default(view: &View, ingress: &mut v1::Ingress) {
    let (Some(metadata), Some(spec)) = (&ingress.metadata, &mut ingress.spec) else { return };
    if !spec.ingress_class_name.is_empty() || metadata.annotations.contains_key(CLASS_ANNOTATION) {
        return;
    }
    let classes = view.list(Kind::IngressClass, None).map(|record| record.metadata());
    let defaults = classes
        .filter(|class| class.annotations.get(IS_DEFAULT).is_some_and(|value| value == "true"));
    if let Some(class) =
        defaults.max_by_key(|class| class.creation_timestamp.map(|time| time.seconds))
    {
        spec.ingress_class_name.clone_from(&class.name);
    }
}
