//! The controllers that maintain the registry and the cluster itself.
//!
//! It must not depend on the scheduler or the other controller crates.

#![warn(missing_docs)]

mod api_services;
mod bootstrap;
mod bucket;
mod credential_ca;
mod definitions;
mod drains;
mod event_retention;
mod garbage;
mod image_indexes;
mod key_challenge;
mod kubernetes_service;
mod leases;
mod lifecycle_webhooks;
mod membership;
mod namespaces;
mod node_health;
mod pod_addresses;
mod revocations;
mod role_aggregation;
mod root_ca;
mod sealing;
mod signing_keys;
mod standard_objects;
mod token_secrets;
mod usage;

use std::{sync::Arc, time::Duration};

use boss_client::Client;
use boss_server_access::auth::Authenticator;
use boss_server_controller::Manager;
use boss_server_membership::token_issuer::Issuer;
use boss_server_registry::lifecycle::Dispatcher;

use self::{
    api_services::ApiServices, bootstrap::Bootstrap, bucket::BucketMaintenance,
    credential_ca::CredentialCa, definitions::Definitions, event_retention::EventRetention,
    garbage::GarbageCollector, image_indexes::ImageIndexes, kubernetes_service::KubernetesService,
    leases::Leases, lifecycle_webhooks::LifecycleWebhooks, membership::Membership,
    namespaces::Namespaces, node_health::NodeHealth, pod_addresses::PodAddresses,
    revocations::Revocations, role_aggregation::RoleAggregation, root_ca::RootCa, sealing::Sealing,
    signing_keys::SigningKeys, token_secrets::TokenSecrets, usage::UsageCollector,
};

/// Starts the controllers of this crate. Without a dispatcher, no life cycle events are delivered.
/// Without an authenticator, neither the CA bundle nor tokens are published.
pub fn start(
    manager: &Manager,
    usage_interval: Duration,
    dispatcher: Option<Arc<Dispatcher>>,
    authenticator: Option<Authenticator>,
    client: Option<Client>,
) {
    manager.spawn(|context| {
        NodeHealth::new(context.leader, context.sessions, context.clock, context.events)
    });
    manager.spawn(|context| Bootstrap::new(context.leader, context.events));
    manager.spawn(|context| RoleAggregation::new(context.leader));
    manager.spawn(|context| PodAddresses::new(context.leader));
    manager.spawn(|context| {
        Membership::new(
            context.leader,
            context.handle,
            context.clock,
            context.sealer,
            context.peers,
        )
    });
    manager.spawn(ApiServices::new);
    manager.spawn(Namespaces::new);
    manager.spawn(|context| Definitions::new(context.leader));
    manager.spawn(GarbageCollector::new);
    manager.spawn(|context| {
        Sealing::new(context.leader, context.handle, context.clock, context.sealer, context.peers)
    });
    manager.spawn(|context| SigningKeys::new(context.leader, context.clock, context.sealer));
    manager.spawn(|context| Revocations::new(context.leader, context.clock));
    manager.spawn(|context| EventRetention::new(context.leader, context.clock));
    manager.spawn(|context| Leases::new(context.leader, context.clock));
    manager.spawn(BucketMaintenance::new);
    manager.spawn(ImageIndexes::new);
    manager.spawn(move |context| {
        UsageCollector::new(context.leader, context.sessions, context.clock, usage_interval)
    });
    if let Some(dispatcher) = dispatcher {
        manager.spawn(move |context| {
            LifecycleWebhooks::new(context.leader, context.clock, dispatcher.clone())
        });
    }
    if let Some(authenticator) = authenticator {
        if let Some(client) = client {
            let cluster_id = authenticator.cluster_id().clone();
            manager.spawn(move |context| {
                let issuer = Issuer::new(cluster_id.clone(), context.sealer.clone());
                drains::Drains::new(context, client.clone(), issuer)
            });
        }
        let tls = authenticator.tls().clone();
        manager.spawn(|context| CredentialCa::new(context.leader, context.sealer));
        manager.spawn(|context| KubernetesService::new(context.leader));
        manager.spawn(move |context| RootCa::new(context.leader, tls.clone()));
        manager.spawn(move |context| {
            TokenSecrets::new(context.leader, context.clock, context.sealer, authenticator.clone())
        });
    }
}
