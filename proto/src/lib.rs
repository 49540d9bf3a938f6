//! The data model of Boss: generated messages, their JSON and YAML form, typed names and limits.
//! Pure: no network, storage or clock.

pub mod accounting;
pub mod annotations;
pub mod api_service;
pub mod audit;
pub mod autoscaling;
pub mod bind_mounts;
pub mod builds;
pub mod claims;
pub mod commands;
pub mod containers;
pub mod credentials;
pub mod custom;
pub mod defaults;
pub mod disk;
pub mod disk_speed;
pub mod drains;
pub mod egress;
pub mod extended_resources;
pub mod features;
pub mod hibernation;
pub mod history;
pub mod image;
pub mod image_indexes;
pub mod inodes;
pub mod intent;
pub mod join_token;
pub mod kubernetes;
pub mod life;
pub mod lifecycle;
pub mod lifetime;
pub mod limits;
pub mod manifest;
pub mod network_groups;
pub mod node_groups;
pub mod percent;
pub mod pod_restart;
pub mod pools;
pub mod prefix;
pub mod quantity;
pub mod queue;
pub mod recovery;
pub mod references;
pub mod released;
pub mod resize;
pub mod sandbox_classes;
pub mod scheduling;
pub mod schema;
pub mod security;
pub mod selector;
pub mod shared_network;
pub mod size;
pub mod snapshots;
pub mod start_failure;
pub mod storage_snapshots;
pub mod streams;
pub mod sysctls;
pub mod warm;

pub use boss_messages::{
    API_VERSION, FILE_DESCRIPTOR_SET, declare_send_sync, encoded, grpc, ids, key, kind, labels,
    object, peer, raft, v1, wire,
};

/// The response header that carries warnings from admission policies, one line of text per value.
pub const WARNING_HEADER: &str = "boss-warning-bin";

/// The request header with the UID or sandbox id that a pod must have, in requests for its logs,
/// commands, files or ports. A different pod with the same name is then reported as not found.
pub const POD_UID_HEADER: &str = "boss-pod-uid";

/// The DNS name in every server's certificate, regardless of its address. Clients and peers verify
/// this name. The certificate's URI, `boss://<cluster-id>/server/<id>`, identifies the individual
/// server.
pub const SERVER_DNS_NAME: &str = "boss-server";
