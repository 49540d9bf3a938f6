//! Every bound of the API and the registry, with its reason. Knows no code that keeps them.

pub use boss_messages::limits::*;

use std::time::Duration;

/// Encoded size of one object, not counting its annotations. Secrets and config maps have [`LARGE_OBJECT_BYTES_MAX`].
pub const OBJECT_BYTES_MAX: usize = 96 * 1024;
/// Encoded size of a secret or config map: its values and annotations at their limits, and 256 KiB for keys and other metadata.
pub const LARGE_OBJECT_BYTES_MAX: usize = 1536 * 1024;
/// A label key: prefix of at most 253, a slash, a name of at most 63.
pub const LABEL_KEY_LEN_MAX: usize = 253 + 1 + 63;
/// Labels of one object.
pub const LABELS_MAX: usize = 64;
/// Keys and values of all annotations of one object, as in Kubernetes.
pub const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
/// A key of a config map: a file name.
pub const CONFIG_KEY_LEN_MAX: usize = 253;
/// All values of a secret, as in Kubernetes: keys do not count.
pub const SECRET_BYTES_MAX: usize = 1024 * 1024;
/// The same of a config map, `data` and `binaryData` together.
pub const CONFIG_MAP_BYTES_MAX: usize = SECRET_BYTES_MAX;
/// What one sandbox is given of secrets and config maps in its environment, names and values together: Linux takes
/// 128 KiB in one variable.
pub const SANDBOX_VALUES_BYTES_MAX: usize = 96 * 1024;
/// Secrets and config maps that the containers of one pod name: its agent reads each when it starts one.
pub const ENV_SOURCES_MAX: usize = 64;
/// Type of a secret.
pub const SECRET_TYPE_LEN_MAX: usize = 128;
/// Revocations that are kept at once. Who would need more revokes all of a subject at once.
pub const REVOCATIONS_MAX: usize = 50_000;
/// Why something was revoked, in a sentence.
pub const REVOCATION_REASON_BYTES_MAX: usize = 512;
/// How far ahead of the clock, in seconds, a revocation of all that a subject has may reach: clocks differ a little, and who
/// revokes again and again must not end what the subject gets later.
pub const GENERATION_AHEAD_MAX: u64 = 5;
/// The id of a token.
pub const TOKEN_ID_LEN_MAX: usize = 128;
/// Of tokens that servers sign: a key that signs no more must be kept for so long.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(31 * 24 * 3_600);
/// Of tokens that servers sign when the caller does not say.
pub const TOKEN_LIFETIME_DEFAULT: Duration = Duration::from_secs(3_600);
/// Of tokens that an agent gets for its pods: it asks for no more, and who has taken its node over should not have them for long.
pub const POD_TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(3_600);
/// Of tokens that are signed at the desk with the key of `cluster init`: as long as its certificates.
pub const BOOTSTRAP_TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);
/// Of the login that a token of this cluster is given for: it is something that has just happened.
pub const LOGIN_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// A name or group of a user whom a provider of identities names: an address is shorter.
pub const USER_NAME_LEN_MAX: usize = 256;
/// Groups that a provider may say somebody is in: apply looks at each of them for every write.
pub const GROUPS_PER_USER_MAX: usize = 128;
/// Finalizers of one object.
pub const FINALIZERS_MAX: usize = 16;
/// Owners of one object.
pub const OWNERS_MAX: usize = 16;
/// Containers of one pod, and as many init containers. More than one need a provider that can run them.
pub const CONTAINERS_MAX: usize = 32;
/// Volumes of one pod.
pub const VOLUMES_MAX: usize = 64;
/// Pods that one workload may want at once.
pub const REPLICAS_MAX: u32 = 100_000;
/// Rules, peers and ports of one network policy: each is a rule in the kernel of every node with a selected pod.
pub const NETWORK_POLICY_ENTRIES_MAX: usize = 2_048;
/// Pods that one job may want to succeed.
pub const COMPLETIONS_MAX: u32 = 10_000_000;
/// The same of a job whose pods have numbers: its status lists those that have succeeded.
pub const INDEXED_COMPLETIONS_MAX: u32 = 10_000;
/// Items of one list page when the caller does not say.
pub const LIST_PAGE_DEFAULT: usize = 500;
/// Items of one list page; it ends before that at [`LIST_PAGE_BYTES_MAX`], which is what most large lists meet first. Every
/// page is a confirmed read of its own, so that small ones cost a long list more than they spare.
pub const LIST_PAGE_MAX: usize = 10_000;
/// Encoded items of one list page, each with its frame: what most gRPC clients take if nobody tells them otherwise (4 MiB),
/// less the page's own fields.
pub const LIST_PAGE_BYTES_MAX: usize = 4 * 1024 * 1024 - 64 * 1024;
/// Text of a selector.
pub const SELECTOR_LEN_MAX: usize = 4 * 1024;
/// Operations of one Raft entry.
pub const COMMAND_OPERATIONS_MAX: usize = 512;
/// Encoded size of one Raft entry: the largest object with its caller.
pub const COMMAND_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Writes share a Raft entry up to this size. A write above it is a large write.
pub const BATCH_BYTES_MAX: usize = 128 * 1024;
/// Large writes that one server works on at once. Every other write may have to wait behind them in the log.
pub const LARGE_WRITES_IN_FLIGHT_MAX: usize = 4;
/// Large writes that wait for their turn on one server; a quarter of them may be of one subject.
pub const LARGE_WRITES_QUEUED_MAX: usize = 256;
/// Proposals that wait for their commit on the leader; above it callers get RESOURCE_EXHAUSTED.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 4_096;
/// Of those, kept for deletes and for the leader's own loops.
pub const PROPOSALS_RESERVED: usize = 256;
/// Writes of users and nodes that one server works on at once; the others wait for their turn, fairly. Few enough that
/// a newcomer is not behind a crowd in the log, many enough to fill its batches.
pub const WRITES_IN_FLIGHT_MAX: usize = 1_024;
/// Reads and other calls of users and nodes that one server works on at once.
pub const READS_IN_FLIGHT_MAX: usize = 4_096;
/// Turns kept for deletes beyond the others: a registry that is full can still be emptied.
pub const DELETES_RESERVED: usize = 128;
/// Calls of one subject that wait for their turn; the next one gets RESOURCE_EXHAUSTED.
pub const QUEUED_PER_SUBJECT_MAX: usize = 2_048;
/// Calls of all subjects that wait for their turn; above it the subject with the most of them loses its newest.
pub const QUEUED_MAX: usize = 8_192;
/// Longest wait for a turn, in milliseconds: clients give an attempt up after three seconds.
pub const QUEUE_WAIT_MAX_MS: u64 = 2_000;
/// Longest time that a refused caller is told to stay away, in milliseconds.
pub const RETRY_AFTER_MAX_MS: u32 = 5_000;
/// Records of a server's audit that wait for its disk: seconds of the heaviest load. Beyond it they are lost, or writes
/// wait, as the server is configured.
pub const AUDIT_QUEUE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Joins and logins that one server works on at once: who asks for them is nobody yet, and could not wait in turn.
pub const NEWCOMERS_MAX: usize = 256;
/// From a call's headers to the end of its message, when it has one only. Until then it has no place that others may need.
pub const MESSAGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// Bytes of one subject's messages that are on their way or wait for their turn; callers not known yet count by their address.
pub const WAITING_BYTES_PER_SUBJECT_MAX: usize = 64 * 1024 * 1024;
/// The same of all subjects. Above it each of them still has room for the largest message, or for a short one while the caller is
/// nobody yet.
pub const WAITING_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Bytes of one subject's large answers, pages of lists above all, that are not sent yet: a caller may read them slowly, or never.
pub const UNREAD_BYTES_PER_SUBJECT_MAX: usize = 64 * 1024 * 1024;
/// The same of all subjects. Above it each of them still has room for the largest answer.
pub const UNREAD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Watches of agents on one server: ten for each of 10,000 nodes.
pub const NODE_WATCHES_MAX: usize = 100_000;
/// Watches of all other callers on one server.
pub const WATCHES_MAX: usize = 20_000;
/// Of them for servers and administrators only.
pub const WATCHES_RESERVED: usize = 1_000;
/// Watches of one subject on one server.
pub const WATCHES_PER_SUBJECT_MAX: usize = 4_096;
/// Streams into which one subject sends on one server, of writes for example: the first message may come late.
pub const STREAMS_PER_SUBJECT_MAX: usize = 1_024;
/// Calls of one address that ask for a server's health, watches among them: many clients may stand behind one.
pub const HEALTH_CALLS_PER_SOURCE_MAX: usize = 4_096;
/// The same of all addresses. Above it each of them still has room for a few.
pub const HEALTH_CALLS_MAX: usize = 16 * 1_024;
/// Operations and comparisons of one transaction, both lists together.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// Encoded size of the stored objects that one transaction reads or changes: its response is one message.
pub const TXN_STORED_BYTES_MAX: usize = 13 * 1024 * 1024;
/// Objects that one call of DeleteCollection deletes: they fit into one Raft entry.
pub const DELETE_COLLECTION_MAX: usize = 500;
/// Writes of one stream that wait for their outcome; above it the server reads no more of the stream.
pub const STREAM_WRITES_IN_FLIGHT_MAX: usize = 4_096;
/// What writes of one stream may take in memory that wait for their place in an entry; above it the server reads no more of
/// the stream. As much as some entries hold: the log never waits for the next ones.
pub const STREAM_WAITING_BYTES_MAX: usize = 16 * BATCH_BYTES_MAX;
/// Managers whose fields one object remembers.
pub const FIELD_MANAGERS_MAX: usize = 32;
/// Name of a field manager.
pub const FIELD_MANAGER_LEN_MAX: usize = 128;
/// Events kept for watches that resume.
pub const WATCH_HISTORY_EVENTS_MAX: usize = 100_000;
/// Bytes of events kept for watches that resume.
pub const WATCH_HISTORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of large objects that each server keeps for those events, in addition.
pub const WATCH_HISTORY_LARGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Age of events kept for watches that resume, in milliseconds of the registry's own time.
pub const WATCH_HISTORY_AGE_MAX_MS: u64 = 60 * 60 * 1_000;
/// Remembered effects of request ids.
pub const REQUEST_IDS_MAX: usize = 500_000;
/// Age of remembered effects of request ids, in milliseconds of the registry's own time.
pub const REQUEST_ID_AGE_MAX_MS: u64 = 5 * 60 * 1_000;
/// A gRPC message. A list page can hold many objects.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A request of a client, as in Kubernetes: the largest object fits as JSON, where bytes are base64.
pub const REQUEST_BYTES_MAX: usize = 2 * LARGE_OBJECT_BYTES_MAX;
/// Header list of one request, names and values and 32 bytes for each, as HTTP/2 counts them: a token is at most 8 KiB.
pub const HEADER_LIST_BYTES_MAX: u32 = 16 * 1024;
/// Above it the connection refuses by itself, without a word of ours.
pub const HEADER_LIST_BYTES_HARD_MAX: u32 = 4 * HEADER_LIST_BYTES_MAX;
/// Streams of one connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// Connections of one listener. An agent may be connected to every server, so one server must take all agents.
pub const CONNECTIONS_MAX: usize = 16_384;
/// Connections of one listener from one address: many clients may stand behind one.
pub const CONNECTIONS_PER_SOURCE_MAX: usize = 4_096;
/// Connections of the port for health and metrics: probes and collectors are few.
pub const HTTP_CONNECTIONS_MAX: usize = 256;
/// Of those, from one address: a caller that keeps all it can get leaves room for the probes of others.
pub const HTTP_CONNECTIONS_PER_SOURCE_MAX: usize = 128;
/// A token that continues a list: kind, namespace and name have bounds, and this is above all of them.
pub const PAGE_TOKEN_BYTES_MAX: usize = 1_024;
/// A bearer token.
pub const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// Shortest duration of a lease: it must outlive an election.
pub const LEASE_SECONDS_MIN: u32 = 2;
/// Longest duration of a lease.
pub const LEASE_SECONDS_MAX: u32 = 24 * 3_600;
/// Who holds a lease.
pub const LEASE_HOLDER_BYTES_MAX: usize = 256;
/// Longest grace period of a pod.
pub const GRACE_PERIOD_SECONDS_MAX: u32 = 3_600;
/// Grace period of a pod that names none.
pub const GRACE_PERIOD_SECONDS_DEFAULT: u32 = 30;
/// One manifest file.
pub const MANIFEST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// One line of a pod's log; longer ones are split and marked partial.
pub const LOG_LINE_BYTES_MAX: usize = 16 * 1024;
/// Content of one batch of log records between an agent and a server.
pub const LOG_BATCH_BYTES_MAX: usize = 64 * 1024;
/// Input or output of a program in one message.
pub const EXEC_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Messages of input that a server may send ahead of the program. Few: they share the session with heartbeats.
pub const EXEC_INPUT_WINDOW: u32 = 2;
/// The program's name and all arguments of an exec, each with its terminating zero byte; the same again for its variables. It
/// fits into one message to a monitor, also of earlier releases.
pub const EXEC_COMMAND_BYTES_MAX: usize = 512 * 1024;
/// One argument or variable of an exec with its terminating zero byte: Linux's `MAX_ARG_STRLEN`.
pub const EXEC_ARGUMENT_BYTES_MAX: usize = 128 * 1024;
/// The id of a command, which names a directory on the node.
pub const COMMAND_ID_LEN_MAX: usize = 63;
/// Keys and values of a command's labels.
pub const COMMAND_LABELS_BYTES_MAX: usize = 4 * 1024;
/// Input for a command in one call. Written as JSON, it fits into one message to a monitor.
pub const COMMAND_INPUT_BYTES_MAX: usize = 128 * 1024;
/// Input that a monitor holds for a command that does not read.
pub const COMMAND_UNREAD_INPUT_BYTES_MAX: usize = 1024 * 1024;
/// The end of a command's output that is kept, at least.
pub const COMMAND_OUTPUT_BYTES_KEPT: u64 = 32 * 1024 * 1024;
/// Commands that run at once in one container. Each takes up to six file descriptors of its monitor.
pub const COMMANDS_RUNNING_MAX: usize = 100;
/// Records of finished commands of one container.
pub const COMMAND_RECORDS_MAX: usize = 1_000;
/// The output and records of all finished commands of one container.
pub const COMMAND_RECORDS_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Ids of one container's removed records that are still refused, at least.
pub const COMMAND_IDS_REMEMBERED: usize = 65_536;
/// File operations at once in one pod, watches included. Each is a process outside the pod's limits.
pub const FILE_OPERATIONS_PER_POD_MAX: usize = 32;
/// Batches an agent may send ahead of a log's reader: 1 MiB in flight hides the round trip and bounds the buffer.
pub const LOG_WINDOW_BATCHES: u32 = 16;
/// Bytes of one connection to a pod that a sender may be ahead of the receiver, on each hop and in each direction.
pub const POD_CONNECTION_WINDOW_BYTES: u32 = 256 * 1024;
/// Connections to pods that one caller has through one server. The Ingresses of a namespace count as one caller.
pub const POD_CONNECTIONS_PER_CALLER_MAX: usize = 2_048;
/// Connections to one pod through one server: one caller cannot use them all.
pub const POD_CONNECTIONS_PER_POD_MAX: usize = 3_072;
/// Connections to the pods of one namespace through one server: one namespace cannot use all of a node's.
pub const POD_CONNECTIONS_PER_NAMESPACE_MAX: usize = 4_096;
/// Connections to the pods of one node through one server: all their windows fit into that of one HTTP/2 connection.
pub const POD_CONNECTIONS_PER_NODE_MAX: usize = 6_144;
/// Connections to pods that one server carries, and that one agent carries for all servers.
pub const POD_CONNECTIONS_MAX: usize = 16_384;

/// Mutations and validations of one policy.
pub const POLICY_EXPRESSIONS_MAX: usize = 32;
/// Text of one expression of a policy.
pub const POLICY_EXPRESSION_BYTES_MAX: usize = 4 * 1024;
/// Parts of one expression, loops written out: each is evaluated once, or once for each turn of its loops.
pub const POLICY_EXPRESSION_NODES_MAX: usize = 1_000;
/// How deep one expression goes: evaluation uses the stack.
pub const POLICY_EXPRESSION_DEPTH_MAX: usize = 64;
/// Loops inside each other over lists of any length: a third one multiplies what two may cost.
pub const POLICY_LOOPS_NESTED_MAX: usize = 2;
/// Parts that the loops of one policy may evaluate for one write, with the values that it copies and looks through; each
/// takes about 50 ns.
pub const POLICY_STEPS_MAX: i64 = 100_000;
/// What a policy tells, or why it could not be evaluated.
pub const POLICY_MESSAGE_BYTES_MAX: usize = 512;
/// Warnings that one write brings: they travel in headers.
pub const POLICY_WARNINGS_MAX: usize = 8;

/// A server that is not further behind than this counts as caught up: a second of heavy load.
pub const CATCH_UP_ENTRIES_MAX: u64 = 5_000;
/// Ended changes of the members that are remembered, for who asks what became of one.
pub const FINISHED_CHANGES_MAX: usize = 32;
/// Ids of removed servers that are refused by name. No id is ever given again, whether it is among them or not.
pub const REMOVED_SERVERS_MAX: usize = 1_024;
/// Join tokens that are kept at once, used ones included.
pub const JOIN_TOKENS_MAX: usize = 64;
/// A join token is for a machine that is being set up.
pub const JOIN_TOKEN_TTL_SECONDS_MAX: u32 = 7 * 24 * 3_600;
/// Nodes that one token may let in.
pub const JOIN_TOKEN_USES_MAX: u32 = 10_000;
/// Of certificates made at the desk that holds the authority's key: for servers, nodes and the administrator. Servers and
/// nodes replace theirs by shorter ones, if there is a server that can sign them.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);
/// Of certificates that nodes get from the servers. They renew at its half, so a control plane may be away for three days.
pub const NODE_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The same of servers, for whom being locked out is worse.
pub const SERVER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The same of people, who renew by hand.
pub const USER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3_600);
/// Less leaves no time to renew.
pub const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(10);
/// Good certificates of one node: it has two while it renews, and one more for each renewal whose answer was lost.
pub const ISSUED_CERTIFICATES_MAX: usize = 16;
/// Authorities that are believed at once: two while one takes the place of another.
pub const AUTHORITIES_MAX: usize = 4;
/// A certificate request of any usual key has a tenth of this.
pub const CERTIFICATE_REQUEST_BYTES_MAX: usize = 8 << 10;

const _: () =
    assert!(SECRET_BYTES_MAX + ANNOTATIONS_BYTES_MAX + OBJECT_BYTES_MAX < LARGE_OBJECT_BYTES_MAX);
const _: () = assert!(LOG_LINE_BYTES_MAX <= LOG_BATCH_BYTES_MAX);
const _: () = assert!(LARGE_OBJECT_BYTES_MAX + BATCH_BYTES_MAX < COMMAND_BYTES_MAX);
const _: () = assert!(OBJECT_BYTES_MAX < BATCH_BYTES_MAX);
const _: () = assert!(LARGE_OBJECT_BYTES_MAX < LIST_PAGE_BYTES_MAX);
const _: () = assert!(LIST_PAGE_DEFAULT <= LIST_PAGE_MAX);
// What is admitted must find a place in the log, and the reserve must be more than what may come for it.
const _: () =
    assert!(WRITES_IN_FLIGHT_MAX + DELETES_RESERVED < PROPOSALS_IN_FLIGHT_MAX - PROPOSALS_RESERVED);
const _: () = assert!(DELETES_RESERVED < PROPOSALS_RESERVED);
// One subject alone must not fill the queue of all.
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
// Each write of a stream may bring some labels and values.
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
