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
            /// Copies the status of another object. Returns false if the kinds differ or have no
            /// status subresource.
            pub fn copy_status_from(&mut self, other: &Object) -> bool {
                match (self.body.as_mut(), other.body.as_ref()) {
                    $($((Some(Body::$kind(to)), Some(Body::$kind(from))) => {
                        to.$status.clone_from(&from.$status);
                        true
                    })?)*
                    (Some(Body::Custom(to)), Some(Body::Custom(from))) => {
                        to.status.clone_from(&from.status);
                        true
                    }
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

            /// Returns the desired number of pods, if the kind has the scale subresource and the
            /// object sets it.
            #[must_use]
            pub fn replicas(&self) -> Option<u32> {
                match self.body.as_ref()? {
                    $($(Body::$kind(body) => body.spec.as_ref()?.$scale,)?)*
                    _ => None,
                }
            }

            /// Returns the desired number of pods mutably, or `None` if the kind has no scale
            /// subresource.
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
            /// Returns the pod template of a workload or its revision mutably.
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
