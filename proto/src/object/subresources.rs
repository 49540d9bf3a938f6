//! The fields that several kinds have in common: status, replicas, selector and pod template.

use crate::{
    kind::with_kinds,
    v1::{LabelSelector, Object, PodTemplateSpec, object::Body},
};

macro_rules! accessors {
    ($($(#[$doc:meta])* $kind:ident {
        plural: $plural:literal, short: $short:expr, scope: $scope:ident, name: $name:ident,
        groups: $groups:expr, imported: $imported:literal,
        $(status: $status:ident,)? $(scale: $scale:ident,)? $(selector: $selector:ident,)?
        $(template: $($template:ident).+,)?
    })*) => {
        impl Object {
            /// Takes the status of another object; `false` if that is of another kind, or the kind has no status
            /// subresource.
            pub fn copy_status_from(&mut self, other: &Object) -> bool {
                match (self.body.as_mut(), other.body.as_ref()) {
                    $($((Some(Body::$kind(to)), Some(Body::$kind(from))) => {
                        to.$status.clone_from(&from.$status);
                        true
                    })?)*
                    _ => false,
                }
            }

            /// Removes the status, if the kind has the status subresource.
            pub fn clear_status(&mut self) {
                match self.body.as_mut() {
                    $($(Some(Body::$kind(body)) => body.$status = None,)?)*
                    _ => {}
                }
            }

            /// The wanted number of pods, if the kind has the scale subresource and the object sets it.
            #[must_use]
            pub fn replicas(&self) -> Option<u32> {
                match self.body.as_ref()? {
                    $($(Body::$kind(body) => body.spec.as_ref()?.$scale,)?)*
                    _ => None,
                }
            }

            /// The wanted number of pods, for writing; `None` if the kind has no scale subresource.
            pub fn replicas_mut(&mut self) -> Option<&mut Option<u32>> {
                match self.body.as_mut()? {
                    $($(Body::$kind(body) => Some(&mut body.spec.get_or_insert_default().$scale),)?)*
                    _ => None,
                }
            }

            /// The selector by which a workload finds the pods that it owns.
            #[must_use]
            pub fn selector(&self) -> Option<&LabelSelector> {
                match self.body.as_ref()? {
                    $($(Body::$kind(body) => body.spec.as_ref()?.$selector.as_ref(),)?)*
                    _ => None,
                }
            }

            /// The pod template of a workload, or of a revision of one.
            #[must_use]
            pub fn template(&self) -> Option<&PodTemplateSpec> {
                match self.body.as_ref()? {
                    $($(Body::$kind(body) => Some(body$(.$template.as_ref()?)+),)?)*
                    _ => None,
                }
            }
        }

        impl Body {
            /// The pod template of a workload, or of a revision of one, for writing.
            pub fn template_mut(&mut self) -> Option<&mut PodTemplateSpec> {
                match self {
                    $($(Body::$kind(body) => Some(body$(.$template.as_mut()?)+),)?)*
                    _ => None,
                }
            }
        }
    };
}
with_kinds!(accessors);

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{kind::Kind, manifest, schema};

    /// A field that the table omits would be skipped in silence by permission checks and status writes.
    #[test]
    fn the_table_names_every_pod_template_and_number_of_replicas_in_the_schema() {
        fn has_template(message: &schema::Message) -> bool {
            message.fields.iter().any(|field| match &field.of {
                schema::Type::Message(name) => {
                    name == "PodTemplateSpec" || schema::message(name).is_some_and(has_template)
                }
                _ => false,
            })
        }
        for kind in Kind::ALL {
            let message = schema::of_kind(kind).unwrap();
            assert_eq!(has_template(message), kind.template_path().count() > 0, "{kind}");
            let scaled = json!({"apiVersion": "boss.dev/v1", "kind": kind.as_str(), "spec": {"replicas": 3}});
            let scaled = manifest::from_value(scaled).ok();
            assert_eq!(scaled.is_some(), kind.has_scale(), "{kind}");
            assert_eq!(
                scaled.and_then(|it| it.replicas()),
                kind.has_scale().then_some(3),
                "{kind}"
            );
        }
    }

    #[test]
    fn the_template_path_leads_to_the_template() {
        for kind in Kind::ALL.into_iter().filter(|kind| kind.template_path().count() > 0) {
            let mut value = json!({"apiVersion": "boss.dev/v1", "kind": kind.as_str()});
            let template: &mut Value =
                kind.template_path().fold(&mut value, |at, name| &mut at[name]);
            *template = json!({"spec": {"hostname": "here"}});
            let object = manifest::from_value(value).unwrap();
            assert_eq!(object.template().unwrap().spec.as_ref().unwrap().hostname, "here");
        }
    }
}
