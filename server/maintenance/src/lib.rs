//! Controllers that maintain the registry and the cluster itself.

pub(crate) mod api_services;
pub(crate) mod bootstrap;
pub(crate) mod bucket;
pub(crate) mod credential_ca;
pub(crate) mod definitions;
pub(crate) mod event_retention;
pub(crate) mod garbage;
pub(crate) mod image_indexes;
pub(crate) mod kubernetes_service;
pub(crate) mod leases;
pub(crate) mod lifecycle_webhooks;
pub(crate) mod membership;
pub(crate) mod namespaces;
pub(crate) mod node_groups;
pub(crate) mod node_health;
pub(crate) mod pod_addresses;
pub(crate) mod revocations;
pub(crate) mod role_aggregation;
pub(crate) mod root_ca;
pub(crate) mod sealing;
pub(crate) mod signing_keys;
mod standard_objects;
pub(crate) mod token_secrets;
pub(crate) mod usage;
