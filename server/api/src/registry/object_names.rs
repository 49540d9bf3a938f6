//! Names the objects of a request for the audit log, in the same format as the records of applied
//! writes. Reads only the names in a message.

use std::collections::BTreeSet;

use boss_proto::{
    kind::Kind,
    limits::TXN_OPERATIONS_MAX,
    v1::{Object, ObjectKey, TxnOperation, TxnRequest, txn_operation::Operation},
    wire::Wire,
};
use boss_server_access::audit::object_name;
use boss_server_admission::DEFAULT_NAMESPACE;
use serde::Deserialize;

pub(super) fn key(key: Option<&ObjectKey>) -> String {
    key.map_or_else(String::new, |key| from_kind_name(&key.kind, &key.namespace, &key.name))
}

/// Names all objects of a kind.
pub(super) fn kind(kind: &str, namespace: &str) -> String {
    from_kind_name(kind, namespace, "*")
}

/// An unknown kind is recorded as it was sent.
fn from_kind_name(kind: &str, namespace: &str, name: &str) -> String {
    object_name(kind.parse().map_or(kind, |kind: Kind| kind.plural()), namespace, name)
}

pub(super) fn object(object: Option<&Object>) -> String {
    let identified = object.and_then(|object| object.kind().zip(object.metadata()));
    identified.map_or_else(String::new, |(kind, metadata)| {
        from_kind(kind, &metadata.namespace, &metadata.name)
    })
}

/// Names an encoded object, which otherwise only the leader decodes.
pub(super) fn encoded(bytes: Option<&[u8]>) -> String {
    object(bytes.and_then(|bytes| Object::from_slice(bytes).ok()).as_ref())
}

fn from_kind(kind: Kind, namespace: &str, name: &str) -> String {
    // Admission defaults the namespace in the same way.
    let uses_default_namespace = kind.is_namespaced() && namespace.is_empty();
    object_name(
        kind.plural(),
        if uses_default_namespace { DEFAULT_NAMESPACE } else { namespace },
        name,
    )
}

/// The fields of a manifest that identify its object.
#[derive(Deserialize)]
struct Manifest {
    kind: String,
    #[serde(default)]
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    namespace: String,
    name: String,
}

/// Names the object of a JSON manifest.
pub(super) fn manifest(json: &[u8]) -> String {
    let Ok(Manifest { kind, metadata }) = serde_json::from_slice(json) else {
        return String::new();
    };
    kind.parse().map_or_else(
        |_| String::new(),
        |kind: Kind| from_kind(kind, &metadata.namespace, &metadata.name),
    )
}

/// Names each object that a transaction compares, writes or reads, once. The audit record keeps
/// only the beginning of the list.
pub(super) fn txn(txn: &TxnRequest) -> String {
    let compared = txn.compare.iter().map(|compare| key(compare.key.as_ref()));
    let operations = txn.success.iter().chain(&txn.failure).map(operation);
    // Limit the number of names. A transaction above the limit is rejected anyway.
    let names: BTreeSet<String> = compared.chain(operations).take(TXN_OPERATIONS_MAX).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

fn operation(operation: &TxnOperation) -> String {
    match &operation.operation {
        Some(Operation::Create(request)) => object(request.object.as_ref()),
        Some(Operation::Update(request) | Operation::UpdateStatus(request)) => {
            object(request.object.as_ref())
        }
        Some(Operation::Delete(request)) => key(request.key.as_ref()),
        Some(Operation::Get(request)) => key(request.key.as_ref()),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{Compare, ConfigMap, CreateRequest, GetRequest, ObjectMeta};

    use super::*;

    fn object_key(kind: &str, namespace: &str, name: &str) -> Option<ObjectKey> {
        Some(ObjectKey { kind: kind.into(), namespace: namespace.into(), name: name.into() })
    }

    #[test]
    fn objects_are_named_as_in_the_records_of_applied_writes() {
        assert_eq!(key(object_key("Pod", "default", "web").as_ref()), "pods/default/web");
        assert_eq!(key(object_key("Node", "", "n1").as_ref()), "nodes/n1");
        assert_eq!(key(object_key("Cat", "", "tom").as_ref()), "Cat/tom", "as it was sent");
        assert_eq!(kind("Secret", "shop"), "secrets/shop/*");
    }

    #[test]
    fn only_the_identifying_fields_of_a_manifest_are_read() {
        for (json, expected) in [
            (
                r#"{"kind": "Secret", "metadata": {"name": "s", "labels": 7}, "data": [{}]}"#,
                "secrets/default/s",
            ),
            (r#"{"kind": "Pod", "metadata": {"name": "p", "namespace": "shop"}}"#, "pods/shop/p"),
            (r#"{"kind": "Node", "metadata": {"name": "n1"}}"#, "nodes/n1"),
            (r#"{"kind": "Cat", "metadata": {"name": "tom"}}"#, ""),
            ("[7", ""),
        ] {
            assert_eq!(manifest(json.as_bytes()), expected, "{json}");
        }
    }

    #[test]
    fn a_transaction_names_each_of_its_objects_once() {
        let metadata = Some(ObjectMeta { name: "m".into(), ..ObjectMeta::default() });
        let object = Some(ConfigMap { metadata, ..ConfigMap::default() }.into());
        let create = Operation::Create(CreateRequest { object, ..CreateRequest::default() });
        let get = Operation::Get(GetRequest {
            key: object_key("Secret", "shop", "s"),
            ..GetRequest::default()
        });
        let request = TxnRequest {
            compare: vec![Compare {
                key: object_key("ConfigMap", "default", "m"),
                ..Compare::default()
            }],
            success: vec![TxnOperation { operation: Some(create) }],
            failure: vec![TxnOperation { operation: Some(get) }],
            ..TxnRequest::default()
        };
        assert_eq!(txn(&request), "configmaps/default/m, secrets/shop/s");
    }
}
