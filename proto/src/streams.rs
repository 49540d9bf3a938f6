//! The types of streams between servers and nodes, and the messages of each type. Intermediaries
//! forward a stream as opaque bytes.

use bytes::Bytes;
use prost::Message;

use crate::v1;

/// The request header (name and value) with which a caller of `Pods.PortForward` requests flow
/// control.
pub const FLOW_CONTROL_HEADER: (&str, &str) = ("boss-flow-control", "credit");
/// The error reason when nothing in the pod listens on the port.
pub const PORT_CLOSED: &str = "PORT_CLOSED";
/// The error reason when a limit on connections to pods is reached.
pub const TOO_MANY_CONNECTIONS: &str = "TOO_MANY_CONNECTIONS";

/// The pod annotation with comma-separated ports. A container's start waits briefly for the reverse
/// forwards of those ports.
pub const AWAITS_REVERSE_FORWARDS: &str = "boss.dev/awaits-reverse-forwards";

/// A type of stream between a server and a node. Adding one requires no change to the transport.
pub trait Purpose: Send + Sync + 'static {
    /// The name of the stream type on the wire. It must never change.
    const NAME: &'static str;
    /// The initial request to the agent.
    type Request: Message + Default + 'static;
    /// The messages sent to the agent after the request.
    type ToNode: Message + Default + 'static;
    /// The messages that the agent sends back.
    type FromNode: Message + Default + 'static;
}

/// Runs a command in a pod's sandbox.
#[derive(Debug)]
pub struct Exec;

impl Purpose for Exec {
    const NAME: &'static str = "exec";
    type Request = v1::ExecStart;
    type ToNode = v1::ExecRequest;
    type FromNode = v1::ExecResponse;
}

/// Runs a command with options, which an agent that supports only [`Exec`] would silently drop.
#[derive(Debug)]
pub struct ExecWithOptions;

impl Purpose for ExecWithOptions {
    const NAME: &'static str = "exec-with-options";
    type Request = v1::ExecStart;
    type ToNode = v1::ExecRequest;
    type FromNode = v1::ExecResponse;
}

/// Attaches to the main process of a pod.
#[derive(Debug)]
pub struct Attach;

impl Purpose for Attach {
    const NAME: &'static str = "attach";
    type Request = v1::AttachStart;
    type ToNode = v1::AttachRequest;
    type FromNode = v1::AttachResponse;
}

/// Streams the logs of a pod.
#[derive(Debug)]
pub struct Logs;

impl Purpose for Logs {
    const NAME: &'static str = "logs";
    type Request = v1::LogsRequest;
    type ToNode = ();
    type FromNode = v1::LogBatch;
}

/// The file operations that pack and unpack a tar archive.
#[derive(Debug)]
pub struct Archive;

impl Purpose for Archive {
    const NAME: &'static str = "archive";
    type Request = v1::FileStart;
    type ToNode = v1::FileRequest;
    type FromNode = v1::FileResponse;
}

/// An HTTP/2 connection from a server to the node, whose streams are all other calls. The
/// messages carry the raw bytes of the connection.
#[derive(Debug)]
pub struct Tunnel;

impl Purpose for Tunnel {
    const NAME: &'static str = "tunnel";
    type Request = ();
    type ToNode = Bytes;
    type FromNode = Bytes;
}

/// Reports the resource usage of the node and its pods.
#[derive(Debug)]
pub struct Usage;

impl Purpose for Usage {
    const NAME: &'static str = "usage";
    type Request = v1::UsageRequest;
    type ToNode = ();
    type FromNode = v1::UsageResponse;
}

/// Collects a CPU or heap profile of the agent.
#[derive(Debug)]
pub struct Profile;

impl Purpose for Profile {
    const NAME: &'static str = "profile";
    type Request = v1::CollectProfileRequest;
    type ToNode = ();
    type FromNode = v1::ProfileChunk;
}

/// Manages the images stored on the node.
#[derive(Debug)]
pub struct Images;

impl Purpose for Images {
    const NAME: &'static str = "images";
    type Request = v1::ImagesStart;
    type ToNode = v1::ImportImagesRequest;
    type FromNode = v1::ImagesAnswer;
}

/// Manages the node's volumes that no claim uses.
#[derive(Debug)]
pub struct Volumes;

impl Purpose for Volumes {
    const NAME: &'static str = "volumes";
    type Request = v1::VolumesStart;
    type ToNode = ();
    type FromNode = v1::VolumesAnswer;
}

/// Lists the volumes and the pod records on a node's disk.
#[derive(Debug)]
pub struct Inventory;

impl Purpose for Inventory {
    const NAME: &'static str = "inventory";
    type Request = ();
    type ToNode = ();
    type FromNode = crate::recovery::InventoryItem;
}

/// Waits until the node enforces a change of a pod's network.
#[derive(Debug)]
pub struct EnforceNetwork;

impl Purpose for EnforceNetwork {
    const NAME: &'static str = "enforce-network";
    type Request = v1::EnforceNetworkRequest;
    type ToNode = ();
    type FromNode = ();
}

/// Reads the egress log of a pod, in parts.
#[derive(Debug)]
pub struct EgressLog;

impl Purpose for EgressLog {
    const NAME: &'static str = "egress-log";
    type Request = ();
    type ToNode = ();
    type FromNode = v1::EgressLog;
}
