//! Uniform access to objects of all kinds: conversions to and from the envelope, and the fields
//! that every object has.

mod subresources;

use crate::{
    API_VERSION,
    key::Key,
    kind::{Kind, with_kinds},
    v1::{self, ObjectMeta, object::Body},
};

/// A message type that represents one kind of object.
pub trait Resource: Sized {
    /// The kind of this type.
    const KIND: Kind;
    /// Returns the metadata, if it is set.
    fn metadata(&self) -> Option<&ObjectMeta>;
    /// Wraps the message in an envelope, with `apiVersion` and `kind` filled in.
    fn into_object(self) -> v1::Object;
    /// Returns the content of the envelope if it is of this kind.
    fn from_object(object: &v1::Object) -> Option<&Self>;
    /// Unwraps the envelope, or returns it unchanged if it holds another kind.
    fn try_from_object(object: v1::Object) -> Result<Self, v1::Object>;
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident $row:tt)*) => {
        $(
            impl Resource for v1::$kind {
                const KIND: Kind = Kind::$kind;

                fn metadata(&self) -> Option<&ObjectMeta> {
                    self.metadata.as_ref()
                }

                fn into_object(mut self) -> v1::Object {
                    self.api_version = API_VERSION.to_owned();
                    self.kind = Kind::$kind.to_string();
                    v1::Object { body: Some(Body::$kind(Box::new(self))) }
                }

                fn from_object(object: &v1::Object) -> Option<&Self> {
                    match &object.body {
                        Some(Body::$kind(body)) => Some(body),
                        _ => None,
                    }
                }

                fn try_from_object(object: v1::Object) -> Result<Self, v1::Object> {
                    match object.body {
                        Some(Body::$kind(body)) => Ok(*body),
                        _ => Err(object),
                    }
                }
            }

            impl From<v1::$kind> for v1::Object {
                fn from(body: v1::$kind) -> Self {
                    body.into_object()
                }
            }
        )*

        impl v1::Object {
            /// Returns an object with only `apiVersion` and `kind` set.
            #[must_use]
            pub fn empty(kind: Kind) -> Self {
                match kind {
                    $(Kind::$kind => v1::$kind::default().into_object(),)*
                    Kind::Custom(_) => v1::CustomObject { resource: kind.to_string(), ..Default::default() }.into(),
                }
            }

            /// Returns the object's kind, or `None` for an empty envelope or an unknown custom kind.
            #[must_use]
            pub fn kind(&self) -> Option<Kind> {
                Some(match self.body.as_ref()? {
                    $(Body::$kind(_) => Kind::$kind,)*
                    Body::Custom(body) => return body.find_kind(),
                })
            }

            /// Returns the metadata, if it is set.
            #[must_use]
            pub fn metadata(&self) -> Option<&ObjectMeta> {
                match self.body.as_ref()? {
                    $(Body::$kind(body) => body.metadata.as_ref(),)*
                    Body::Custom(body) => body.metadata.as_ref(),
                }
            }

            /// Returns the metadata mutably, creating it if necessary. Returns `None` only for an
            /// empty envelope.
            pub fn metadata_mut(&mut self) -> Option<&mut ObjectMeta> {
                Some(match self.body.as_mut()? {
                    $(Body::$kind(body) => body.metadata.get_or_insert_default(),)*
                    Body::Custom(body) => body.metadata.get_or_insert_default(),
                })
            }

            /// `apiVersion` and `kind` as the sender wrote them.
            #[must_use]
            pub fn type_meta(&self) -> Option<(&str, &str)> {
                Some(match self.body.as_ref()? {
                    $(Body::$kind(body) => (body.api_version.as_str(), body.kind.as_str()),)*
                    Body::Custom(body) => (body.api_version.as_str(), body.kind.as_str()),
                })
            }

            /// Writes `apiVersion` and `kind`.
            pub fn fill_type_meta(&mut self) {
                match self.body.as_mut() {
                    $(Some(Body::$kind(body)) => {
                        API_VERSION.clone_into(&mut body.api_version);
                        Kind::$kind.as_str().clone_into(&mut body.kind);
                    })*
                    Some(Body::Custom(_)) | None => {}
                }
            }
        }
    };
}
with_kinds!(kinds);

impl From<v1::CustomObject> for v1::Object {
    fn from(body: v1::CustomObject) -> Self {
        Self { body: Some(Body::Custom(Box::new(body))) }
    }
}

impl v1::CustomObject {
    fn find_kind(&self) -> Option<Kind> {
        let has_namespace =
            self.metadata.as_ref().is_some_and(|metadata| !metadata.namespace.is_empty());
        Kind::find_custom(&self.resource, has_namespace)
    }
}

impl v1::Object {
    /// Returns the content of the envelope if it is a custom object.
    #[must_use]
    pub fn custom(&self) -> Option<&v1::CustomObject> {
        if let Some(Body::Custom(body)) = &self.body { Some(body) } else { None }
    }

    /// Like [`Self::custom`], but mutable.
    pub fn custom_mut(&mut self) -> Option<&mut v1::CustomObject> {
        if let Some(Body::Custom(body)) = &mut self.body { Some(body) } else { None }
    }

    /// Returns the object's key, or `None` if the envelope is empty or has no metadata.
    #[must_use]
    pub fn key(&self) -> Option<Key> {
        let metadata = self.metadata()?;
        Some(Key::new(self.kind()?, &*metadata.namespace, &*metadata.name))
    }
}
