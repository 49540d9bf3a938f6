//! The limits of the API and the registry, each with its rationale. They are enforced elsewhere.

pub use boss_messages::limits::*;

use std::time::Duration;

/// The maximum encoded size of an object, excluding its annotations, whose limit the command lines of
/// a pod share. Secrets and config maps are
/// limited by [`LARGE_OBJECT_BYTES_MAX`] instead.
pub const OBJECT_BYTES_MAX: usize = 96 * 1024;
/// The maximum encoded size of a secret or config map. It allows values and annotations at their
/// limits, plus 256 KiB for keys and other metadata.
pub const LARGE_OBJECT_BYTES_MAX: usize = 1536 * 1024;
/// The maximum length of a label key: a prefix of up to 253 characters, a slash, and a name of up
/// to 63.
pub const LABEL_KEY_LEN_MAX: usize = 253 + 1 + 63;
/// The maximum number of labels on an object.
pub const LABELS_MAX: usize = 64;
/// The maximum total size of an object's annotation keys and values, as in Kubernetes.
pub const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
/// The maximum length of a config map key, which is used as a file name.
pub const CONFIG_KEY_LEN_MAX: usize = 253;
/// The maximum total size of a secret's values. As in Kubernetes, keys do not count.
pub const SECRET_BYTES_MAX: usize = 1024 * 1024;
/// The maximum total size of a config map's values in `data` and `binaryData`.
pub const CONFIG_MAP_BYTES_MAX: usize = SECRET_BYTES_MAX;
/// The maximum total size of the names and values that a sandbox's environment gets from secrets
/// and config maps. Linux allows 128 KiB in one variable.
pub const SANDBOX_VALUES_BYTES_MAX: usize = 96 * 1024;
/// The maximum number of secrets and config maps that a pod's containers refer to. The agent reads
/// each of them when it starts a container.
pub const ENV_SOURCES_MAX: usize = 64;
/// The maximum length of a secret's type.
pub const SECRET_TYPE_LEN_MAX: usize = 128;
/// The maximum number of stored revocations. To revoke more, revoke all credentials of a subject at
/// once.
pub const REVOCATIONS_MAX: usize = 50_000;
/// The maximum size of the reason for a revocation, enough for one sentence.
pub const REVOCATION_REASON_BYTES_MAX: usize = 512;
/// The maximum number of seconds by which a revocation of all of a subject's credentials may be
/// ahead of the clock. It allows for clock skew, but keeps repeated revocations from invalidating
/// credentials that are issued later.
pub const GENERATION_AHEAD_MAX: u64 = 5;
/// The maximum length of a token ID.
pub const TOKEN_ID_LEN_MAX: usize = 128;
/// The maximum lifetime of a token that servers sign. A retired signing key must be kept for this
/// long.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(31 * 24 * 3_600);
/// The default lifetime of a token that servers sign.
pub const TOKEN_LIFETIME_DEFAULT: Duration = Duration::from_secs(3_600);
/// The maximum lifetime of a token that an agent gets for its pods. Agents request no more, and an
/// attacker who takes over a node should not hold its tokens for long.
pub const POD_TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(3_600);
/// The maximum lifetime of a token that is signed offline with the key from `cluster init`. It
/// matches the lifetime of that command's certificates.
pub const BOOTSTRAP_TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);
/// The maximum age of a login that is exchanged for a cluster token. The login must be recent.
pub const LOGIN_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The maximum length of a user or group name from an identity provider. An email address is
/// shorter.
pub const USER_NAME_LEN_MAX: usize = 256;
/// The maximum number of groups that an identity provider may assign to a user. The state machine
/// checks each of them on every write.
pub const GROUPS_PER_USER_MAX: usize = 128;
/// The maximum number of finalizers on an object.
pub const FINALIZERS_MAX: usize = 16;
/// The maximum number of owners of an object.
pub const OWNERS_MAX: usize = 16;
/// The maximum number of containers in a pod, and separately of init containers. More than one
/// container requires provider support.
pub const CONTAINERS_MAX: usize = 32;
/// The maximum number of volumes in a pod.
pub const VOLUMES_MAX: usize = 64;
/// The maximum number of replicas of a workload.
pub const REPLICAS_MAX: u32 = 100_000;
/// The maximum number of rules, peers and ports in a network policy. Each becomes a kernel rule on
/// every node with a selected pod.
pub const NETWORK_POLICY_ENTRIES_MAX: usize = 2_048;
/// The maximum number of completions of a job.
pub const COMPLETIONS_MAX: u32 = 10_000_000;
/// The maximum number of completions of an indexed job, whose status lists the indexes that have
/// succeeded.
pub const INDEXED_COMPLETIONS_MAX: u32 = 10_000;
/// The default number of items in a list page.
pub const LIST_PAGE_DEFAULT: usize = 500;
/// The maximum number of items in a list page. Most large lists reach [`LIST_PAGE_BYTES_MAX`]
/// first, which ends the page early. Every page is a separate linearizable read, so smaller pages
/// would make long lists more expensive.
pub const LIST_PAGE_MAX: usize = 10_000;
/// The maximum encoded size of the items in a list page, including their framing. It is the default
/// message limit of most gRPC clients (4 MiB), less room for the page's own fields.
pub const LIST_PAGE_BYTES_MAX: usize = 4 * 1024 * 1024 - 64 * 1024;
/// The maximum length of a selector string.
pub const SELECTOR_LEN_MAX: usize = 4 * 1024;
/// The maximum number of operations in a Raft entry.
pub const COMMAND_OPERATIONS_MAX: usize = 512;
/// The maximum encoded size of a Raft entry, enough for the largest object and the caller's
/// identity.
pub const COMMAND_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The size up to which writes are batched into one Raft entry. A write above this size is a large
/// write.
pub const BATCH_BYTES_MAX: usize = 128 * 1024;
/// The maximum number of large writes that a server processes concurrently. All other writes may
/// have to wait behind them in the log.
pub const LARGE_WRITES_IN_FLIGHT_MAX: usize = 4;
/// The maximum number of queued large writes on a server. One subject may hold a quarter of them.
pub const LARGE_WRITES_QUEUED_MAX: usize = 256;
/// The maximum number of uncommitted proposals on the leader. Above it, callers get
/// RESOURCE_EXHAUSTED.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 4_096;
/// The number of in-flight proposals that are reserved for deletes and for the leader's own
/// controllers.
pub const PROPOSALS_RESERVED: usize = 256;
/// The maximum number of writes from users and nodes that a server processes concurrently. Further
/// writes wait in a fair queue. The limit is low enough that a new caller does not wait behind a
/// long backlog in the log, and high enough to fill the log's batches.
pub const WRITES_IN_FLIGHT_MAX: usize = 1_024;
/// The maximum number of reads and other requests from users and nodes that a server processes
/// concurrently.
pub const READS_IN_FLIGHT_MAX: usize = 4_096;
/// The number of additional slots that are reserved for deletes, so that a full registry can still
/// be emptied.
pub const DELETES_RESERVED: usize = 128;
/// The maximum number of queued requests of one subject. Further requests get RESOURCE_EXHAUSTED.
pub const QUEUED_PER_SUBJECT_MAX: usize = 2_048;
/// The maximum number of queued requests of all subjects. Above it, the newest request of the
/// subject with the longest queue is dropped.
pub const QUEUED_MAX: usize = 8_192;
/// The maximum time in the queue, in milliseconds. Clients abandon an attempt after three seconds.
pub const QUEUE_WAIT_MAX_MS: u64 = 2_000;
/// The maximum retry delay that is sent to a rejected caller, in milliseconds.
pub const RETRY_AFTER_MAX_MS: u32 = 5_000;
/// The maximum size of the audit records that wait to be written to a server's disk, enough for a
/// few seconds of peak load. Above it, records are dropped or writes wait, depending on the
/// server's configuration.
pub const AUDIT_QUEUE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum number of joins and logins that a server processes concurrently. Their callers are
/// not authenticated yet, so they cannot use the fair queue.
pub const NEWCOMERS_MAX: usize = 256;
/// The maximum time from the headers of a unary request to the end of its message. Until then, the
/// request holds no slot that others may need.
pub const MESSAGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The maximum size of one subject's messages that are being received or are queued.
/// Unauthenticated callers are counted by address.
pub const WAITING_BYTES_PER_SUBJECT_MAX: usize = 64 * 1024 * 1024;
/// The maximum size of all subjects' messages that are being received or are queued. Above it, each
/// subject may still send one message of the maximum size, and an unauthenticated caller a short
/// one.
pub const WAITING_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum size of one subject's large responses, mainly list pages, that have not been sent
/// yet. A caller may read them slowly or never.
pub const UNREAD_BYTES_PER_SUBJECT_MAX: usize = 64 * 1024 * 1024;
/// The maximum size of all subjects' unsent large responses. Above it, each subject still has room
/// for one response of the maximum size.
pub const UNREAD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum number of agent watches on a server: ten for each of 10,000 nodes.
pub const NODE_WATCHES_MAX: usize = 100_000;
/// The maximum number of watches by all other callers on a server.
pub const WATCHES_MAX: usize = 20_000;
/// The number of watches that are reserved for servers and administrators.
pub const WATCHES_RESERVED: usize = 1_000;
/// The maximum number of watches of one subject on a server.
pub const WATCHES_PER_SUBJECT_MAX: usize = 4_096;
/// The maximum number of client streams, such as write streams, of one subject on a server. The
/// first message of such a stream may arrive late.
pub const STREAMS_PER_SUBJECT_MAX: usize = 1_024;
/// The maximum number of concurrent health requests and health watches from one address. Many
/// clients may share an address.
pub const HEALTH_CALLS_PER_SOURCE_MAX: usize = 4_096;
/// The maximum number of concurrent health requests from all addresses. Above it, each address is
/// still allowed a few.
pub const HEALTH_CALLS_MAX: usize = 16 * 1_024;
/// The maximum total number of operations and comparisons in a transaction, counting both lists.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// The maximum encoded size of the stored objects that a transaction reads or changes, because its
/// response is a single message.
pub const TXN_STORED_BYTES_MAX: usize = 13 * 1024 * 1024;
/// The maximum number of objects that one DeleteCollection request deletes, so that the deletes fit
/// into one Raft entry.
pub const DELETE_COLLECTION_MAX: usize = 500;
/// The maximum number of writes of one stream that wait for their result. Above it, the server
/// stops reading the stream.
pub const STREAM_WRITES_IN_FLIGHT_MAX: usize = 4_096;
/// The maximum memory used by the writes of one stream that wait to be batched into an entry. Above
/// it, the server stops reading the stream. It holds several full entries, so that the log never
/// waits for more writes.
pub const STREAM_WAITING_BYTES_MAX: usize = 16 * BATCH_BYTES_MAX;
/// The maximum number of field managers that an object tracks.
pub const FIELD_MANAGERS_MAX: usize = 32;
/// The maximum length of a field manager's name.
pub const FIELD_MANAGER_LEN_MAX: usize = 128;
/// The maximum number of events that are kept for resuming watches.
pub const WATCH_HISTORY_EVENTS_MAX: usize = 100_000;
/// The maximum total size of the events that are kept for resuming watches.
pub const WATCH_HISTORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum total size of the large objects that each server keeps for the watch history, in
/// addition to `WATCH_HISTORY_BYTES_MAX`.
pub const WATCH_HISTORY_LARGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum age of the events that are kept for resuming watches, in milliseconds of registry
/// time.
pub const WATCH_HISTORY_AGE_MAX_MS: u64 = 60 * 60 * 1_000;
/// The maximum number of request IDs whose results are kept for deduplication.
pub const REQUEST_IDS_MAX: usize = 500_000;
/// The maximum age of a result that is kept for deduplication, in milliseconds of registry time.
pub const REQUEST_ID_AGE_MAX_MS: u64 = 5 * 60 * 1_000;
/// The maximum size of a gRPC message. A list page can hold many objects.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum size of a client request, as in Kubernetes. The largest object fits as JSON, in
/// which bytes are base64-encoded.
pub const REQUEST_BYTES_MAX: usize = 2 * LARGE_OBJECT_BYTES_MAX;
/// The maximum size of a request's header list, counted as in HTTP/2: names, values and 32 bytes
/// per header. A token takes at most 8 KiB.
pub const HEADER_LIST_BYTES_MAX: u32 = 16 * 1024;
/// The header list size above which the HTTP/2 layer rejects a request itself, without our error
/// message.
pub const HEADER_LIST_BYTES_HARD_MAX: u32 = 4 * HEADER_LIST_BYTES_MAX;
/// The maximum number of concurrent streams on a connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// The maximum number of connections to a listener. An agent may connect to any server, so one
/// server must be able to accept all agents.
pub const CONNECTIONS_MAX: usize = 16_384;
/// The maximum number of connections to a listener from one address. Many clients may share an
/// address.
pub const CONNECTIONS_PER_SOURCE_MAX: usize = 4_096;
/// The maximum number of connections to the health and metrics port. There are few probes and
/// collectors.
pub const HTTP_CONNECTIONS_MAX: usize = 256;
/// The maximum number of connections to the health and metrics port from one address, so that a
/// greedy client leaves room for the probes of others.
pub const HTTP_CONNECTIONS_PER_SOURCE_MAX: usize = 128;
/// The maximum size of a list's continuation token. It exceeds the sum of the limits on kind,
/// namespace and name.
pub const PAGE_TOKEN_BYTES_MAX: usize = 1_024;
/// The maximum size of a bearer token.
pub const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// The minimum duration of a lease, which must outlast a leader election.
pub const LEASE_SECONDS_MIN: u32 = 2;
/// The maximum duration of a lease.
pub const LEASE_SECONDS_MAX: u32 = 24 * 3_600;
/// The maximum size of a lease holder's identity.
pub const LEASE_HOLDER_BYTES_MAX: usize = 256;
/// The maximum grace period of a pod.
pub const GRACE_PERIOD_SECONDS_MAX: u32 = 3_600;
/// The default grace period of a pod.
pub const GRACE_PERIOD_SECONDS_DEFAULT: u32 = 30;
/// The maximum size of a manifest file.
pub const MANIFEST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum size of a line in a pod's log. Longer lines are split and marked as partial.
pub const LOG_LINE_BYTES_MAX: usize = 16 * 1024;
/// The maximum content size of a batch of log records that an agent sends to a server.
pub const LOG_BATCH_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a program's input or output in one message.
pub const EXEC_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The most input or output of an exec that can be in flight between a server and a monitor. Its
/// sender keeps that much, to send it again after a hibernation.
pub const EXEC_IN_FLIGHT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The maximum total size of an exec's environment variables and working directory. Monitors of
/// earlier releases can also be sent a command line of this size, counting the terminating zero byte
/// of each argument.
pub const EXEC_COMMAND_BYTES_MAX: usize = 512 * 1024;
/// The maximum size of one argument or environment variable of an exec, with its terminating zero
/// byte. It equals Linux's `MAX_ARG_STRLEN`.
pub const EXEC_ARGUMENT_BYTES_MAX: usize = 128 * 1024;
/// The maximum length of a command ID, which is used as a directory name on the node.
pub const COMMAND_ID_LEN_MAX: usize = 63;
/// The maximum total size of a command's label keys and values.
pub const COMMAND_LABELS_BYTES_MAX: usize = 4 * 1024;
/// The maximum size of the input for a command in one request. Encoded as JSON, it fits into one
/// message to a monitor.
pub const COMMAND_INPUT_BYTES_MAX: usize = 128 * 1024;
/// The maximum size of the input that a monitor buffers for a command that is not reading.
pub const COMMAND_UNREAD_INPUT_BYTES_MAX: usize = 1024 * 1024;
/// The minimum amount of a command's most recent output that is kept.
pub const COMMAND_OUTPUT_BYTES_KEPT: u64 = 32 * 1024 * 1024;
/// The maximum number of commands that run concurrently in a container. Each uses up to six of the
/// monitor's file descriptors.
pub const COMMANDS_RUNNING_MAX: usize = 100;
/// The maximum number of records of finished commands in a container.
pub const COMMAND_RECORDS_MAX: usize = 1_000;
/// The maximum total size of the output and records of a container's finished commands.
pub const COMMAND_RECORDS_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The minimum number of IDs of removed command records that a container remembers, in order to
/// reject their reuse.
pub const COMMAND_IDS_REMEMBERED: usize = 65_536;
/// The maximum number of concurrent file operations in a pod, including watches. Each is a process
/// that runs outside the pod's limits.
pub const FILE_OPERATIONS_PER_POD_MAX: usize = 32;
/// The flow control window of a connection to a pod, in bytes, for each hop and direction.
pub const POD_CONNECTION_WINDOW_BYTES: u32 = 256 * 1024;
/// The maximum number of connections to pods that one caller has through one server. The Ingresses
/// of a namespace count as one caller.
pub const POD_CONNECTIONS_PER_CALLER_MAX: usize = 2_048;
/// The maximum number of connections to one pod through one server. It exceeds the limit per
/// caller, so one caller cannot use them all.
pub const POD_CONNECTIONS_PER_POD_MAX: usize = 3_072;
/// The maximum number of connections to the pods of one namespace through one server. It is below
/// the limit per node, so one namespace cannot use all of a node's connections.
pub const POD_CONNECTIONS_PER_NAMESPACE_MAX: usize = 4_096;
/// The maximum number of connections to the pods of one node through one server. Their windows all
/// fit into the window of one HTTP/2 connection.
pub const POD_CONNECTIONS_PER_NODE_MAX: usize = 6_144;
/// The maximum number of connections to pods that one server carries, and that one agent carries
/// for all servers.
pub const POD_CONNECTIONS_MAX: usize = 16_384;
/// The maximum number of pods whose reserved connection through one server is in use. Each pod has
/// one, which counts against no other limit, so that every pod can run a command.
pub const RESERVED_POD_CONNECTIONS_MAX: usize = 65_536;

/// The maximum number of mutations and validations in a policy.
pub const POLICY_EXPRESSIONS_MAX: usize = 32;
/// The maximum size of the text of a policy expression.
pub const POLICY_EXPRESSION_BYTES_MAX: usize = 4 * 1024;
/// The maximum number of syntax nodes in an expression, with its loop macros expanded. Each node is
/// evaluated once, or once per iteration of the loops around it.
pub const POLICY_EXPRESSION_NODES_MAX: usize = 1_000;
/// The maximum depth of an expression, because evaluation uses the stack.
pub const POLICY_EXPRESSION_DEPTH_MAX: usize = 64;
/// The maximum nesting of loops over lists of arbitrary length. A third level would make the cost
/// cubic.
pub const POLICY_LOOPS_NESTED_MAX: usize = 2;
/// The maximum number of steps that a policy's loops may take for one write, counting the nodes
/// evaluated and the values copied or scanned. A step takes about 50 ns.
pub const POLICY_STEPS_MAX: i64 = 100_000;
/// The maximum size of a policy's message or evaluation error.
pub const POLICY_MESSAGE_BYTES_MAX: usize = 512;
/// The maximum number of life cycle webhooks in a namespace.
pub const LIFECYCLE_WEBHOOKS_MAX: usize = 16;
/// The maximum number of warnings for one write, because they are sent in headers.
pub const POLICY_WARNINGS_MAX: usize = 8;

/// The maximum number of entries by which a server may lag and still count as caught up: about one
/// second of heavy load.
pub const CATCH_UP_ENTRIES_MAX: u64 = 5_000;
/// The maximum number of finished membership changes that are kept so that clients can query their
/// results.
pub const FINISHED_CHANGES_MAX: usize = 32;
/// The maximum number of removed server IDs that are kept in order to reject those servers
/// explicitly. An ID is never reused, even after it has left this list.
pub const REMOVED_SERVERS_MAX: usize = 1_024;
/// The maximum number of stored join tokens, including used ones.
pub const JOIN_TOKENS_MAX: usize = 64;
/// The maximum lifetime of a join token, which is meant for a machine that is being set up.
pub const JOIN_TOKEN_TTL_SECONDS_MAX: u32 = 7 * 24 * 3_600;
/// The maximum number of nodes that may join with one token.
pub const JOIN_TOKEN_USES_MAX: u32 = 10_000;
/// The maximum number of machines in a node group. Its status lists them all.
pub const NODE_GROUP_SIZE_MAX: u32 = 500;
/// The maximum length of a node group's name, which is the prefix of its nodes' names.
pub const NODE_GROUP_NAME_BYTES_MAX: usize = 40;
/// The longest time that a node group may give a machine to join.
pub const NODE_GROUP_JOIN_SECONDS_MAX: u32 = 86_400;
/// The lifetime of the certificates for servers, nodes and the administrator that are issued
/// offline with the CA key. Servers and nodes replace theirs with shorter-lived ones if a server
/// can sign them.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The lifetime of the certificates that servers issue to nodes. Nodes renew halfway through the
/// lifetime, so they tolerate a control plane outage of three days.
pub const NODE_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The lifetime of the certificates that servers issue to servers. It is longer than that for
/// nodes, because locking out a server is worse.
pub const SERVER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The lifetime of the certificates that servers issue to users, who renew them manually.
pub const USER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3_600);
/// The minimum lifetime of a certificate. A shorter one would leave no time to renew.
pub const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(10);
/// The maximum number of valid certificates of one node. A node has two while it renews, and one
/// more for each renewal whose response was lost.
pub const ISSUED_CERTIFICATES_MAX: usize = 16;
/// The maximum number of CAs that are trusted at once. Two are trusted during a rotation.
pub const AUTHORITIES_MAX: usize = 4;
/// The maximum size of a certificate signing request. A request for any common key type takes a
/// tenth of it.
pub const CERTIFICATE_REQUEST_BYTES_MAX: usize = 8 << 10;

const _: () =
    assert!(SECRET_BYTES_MAX + ANNOTATIONS_BYTES_MAX + OBJECT_BYTES_MAX < LARGE_OBJECT_BYTES_MAX);
const _: () = assert!(LOG_LINE_BYTES_MAX <= LOG_BATCH_BYTES_MAX);
const _: () = assert!(LARGE_OBJECT_BYTES_MAX + BATCH_BYTES_MAX < COMMAND_BYTES_MAX);
const _: () = assert!(OBJECT_BYTES_MAX < BATCH_BYTES_MAX);
const _: () = assert!(LARGE_OBJECT_BYTES_MAX < LIST_PAGE_BYTES_MAX);
const _: () = assert!(LIST_PAGE_DEFAULT <= LIST_PAGE_MAX);
// Every admitted write must fit among the in-flight proposals, and the proposal reserve must exceed
// the number of deletes that may use it.
const _: () =
    assert!(WRITES_IN_FLIGHT_MAX + DELETES_RESERVED < PROPOSALS_IN_FLIGHT_MAX - PROPOSALS_RESERVED);
const _: () = assert!(DELETES_RESERVED < PROPOSALS_RESERVED);
// One subject alone must not be able to fill the shared queue.
const _: () = assert!(QUEUED_PER_SUBJECT_MAX * 2 <= QUEUED_MAX);
const _: () = assert!(QUEUE_WAIT_MAX_MS < RETRY_AFTER_MAX_MS as u64);
const _: () = assert!(WATCHES_PER_SUBJECT_MAX * 2 <= WATCHES_MAX);
const _: () = assert!(CONNECTIONS_PER_SOURCE_MAX * 2 <= CONNECTIONS_MAX);
const _: () = assert!(HTTP_CONNECTIONS_PER_SOURCE_MAX * 2 <= HTTP_CONNECTIONS_MAX);
const _: () = assert!(HEALTH_CALLS_PER_SOURCE_MAX >= CONNECTIONS_PER_SOURCE_MAX);
const _: () = assert!(HEALTH_CALLS_PER_SOURCE_MAX * 2 <= HEALTH_CALLS_MAX);
const _: () = assert!(WAITING_BYTES_PER_SUBJECT_MAX * 2 <= WAITING_BYTES_MAX);
const _: () = assert!(UNREAD_BYTES_PER_SUBJECT_MAX * 2 <= UNREAD_BYTES_MAX);
const _: () = assert!(MESSAGE_BYTES_MAX <= UNREAD_BYTES_PER_SUBJECT_MAX);
// Each write of a stream must have room for a few labels and values.
const _: () = assert!(STREAM_WRITES_IN_FLIGHT_MAX * 8 <= REQUEST_PARTS_MAX);
const _: () =
    assert!(COMMAND_BYTES_MAX < REQUEST_BYTES_MAX && REQUEST_BYTES_MAX < MESSAGE_BYTES_MAX);
const _: () = assert!(TOKEN_LIFETIME_DEFAULT.as_secs() <= POD_TOKEN_LIFETIME_MAX.as_secs());
const _: () = assert!(TOKEN_BYTES_MAX * 2 <= HEADER_LIST_BYTES_MAX as usize);
const _: () =
    assert!(POLICY_MESSAGE_BYTES_MAX * POLICY_WARNINGS_MAX * 2 <= HEADER_LIST_BYTES_MAX as usize);
const _: () = assert!(LABEL_KEY_LEN_MAX + LABEL_VALUE_LEN_MAX < SELECTOR_LEN_MAX);
const _: () = assert!(LABELS_MAX * (LABEL_KEY_LEN_MAX + LABEL_VALUE_LEN_MAX) < OBJECT_BYTES_MAX);

#[cfg(test)]
mod tests;
