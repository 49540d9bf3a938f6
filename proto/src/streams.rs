//! What streams between servers and nodes can be for, and which messages each purpose has. Whoever only passes a stream on
//! sees bytes. Knows no connection.

use bytes::Bytes;
use prost::Message;

use crate::v1;

/// The request header, with its value, by which a caller of `Pods.PortForward` asks for flow control.
pub const FLOW_CONTROL_HEADER: (&str, &str) = ("boss-flow-control", "credit");
/// The reason of an error: nothing in the pod accepts connections on the port.
pub const PORT_CLOSED: &str = "PORT_CLOSED";
/// The reason of an error: a limit of connections to pods is reached.
pub const TOO_MANY_CONNECTIONS: &str = "TOO_MANY_CONNECTIONS";

/// One use of a stream with a node. A new one needs no change of what carries streams.
pub trait Purpose: Send + Sync + 'static {
    /// Names it on the wire, for ever.
    const NAME: &'static str;
    /// What the agent is asked.
    type Request: Message + Default + 'static;
    /// What it is told then.
    type ToNode: Message + Default + 'static;
    /// What it answers.
    type FromNode: Message + Default + 'static;
}

/// A program in a pod's sandbox.
#[derive(Debug)]
pub struct Exec;

impl Purpose for Exec {
    const NAME: &'static str = "exec";
    type Request = v1::ExecStart;
    type ToNode = v1::ExecRequest;
    type FromNode = v1::ExecResponse;
}

/// The same with options, which an agent that knows only [`Exec`] would drop.
#[derive(Debug)]
pub struct ExecWithOptions;

impl Purpose for ExecWithOptions {
    const NAME: &'static str = "exec-with-options";
    type Request = v1::ExecStart;
    type ToNode = v1::ExecRequest;
    type FromNode = v1::ExecResponse;
}

/// The main program of a pod.
#[derive(Debug)]
pub struct Attach;

impl Purpose for Attach {
    const NAME: &'static str = "attach";
    type Request = v1::AttachStart;
    type ToNode = v1::AttachRequest;
    type FromNode = v1::AttachResponse;
}

/// The log of a pod.
#[derive(Debug)]
pub struct Logs;

impl Purpose for Logs {
    const NAME: &'static str = "logs";
    type Request = v1::LogsRequest;
    type ToNode = ();
    type FromNode = v1::LogBatch;
}

/// Files out of a pod's sandbox or into it.
#[derive(Debug)]
pub struct Copy;

impl Purpose for Copy {
    const NAME: &'static str = "copy";
    type Request = v1::CopyStart;
    type ToNode = v1::CopyRequest;
    type FromNode = v1::CopyResponse;
}

/// One connection to a port of a pod, for servers and agents that have no [`Tunnel`].
#[derive(Debug)]
pub struct PortForward;

impl Purpose for PortForward {
    const NAME: &'static str = "port-forward";
    type Request = v1::PortForwardStart;
    type ToNode = v1::PortForwardRequest;
    type FromNode = v1::PortForwardResponse;
}

/// An HTTP/2 connection from a server to the node, whose streams are connections to pods. The messages are its bytes.
#[derive(Debug)]
pub struct Tunnel;

impl Purpose for Tunnel {
    const NAME: &'static str = "tunnel";
    type Request = ();
    type ToNode = Bytes;
    type FromNode = Bytes;
}

/// What the node and its pods use.
#[derive(Debug)]
pub struct Usage;

impl Purpose for Usage {
    const NAME: &'static str = "usage";
    type Request = v1::UsageRequest;
    type ToNode = ();
    type FromNode = v1::UsageResponse;
}

/// The images of the node itself.
#[derive(Debug)]
pub struct Images;

impl Purpose for Images {
    const NAME: &'static str = "images";
    type Request = v1::ImagesStart;
    type ToNode = v1::ImportImagesRequest;
    type FromNode = v1::ImagesAnswer;
}

/// The volumes of the node that no claim uses.
#[derive(Debug)]
pub struct Volumes;

impl Purpose for Volumes {
    const NAME: &'static str = "volumes";
    type Request = v1::VolumesStart;
    type ToNode = ();
    type FromNode = v1::VolumesAnswer;
}
