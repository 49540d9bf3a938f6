//! The limits that this crate checks. All others are in `boss_proto::limits`, which exports these too.

/// Names of kinds that become no host names, as Kubernetes has them: a DNS name.
pub const DNS_NAME_LEN_MAX: usize = 253;
/// A label value.
pub const LABEL_VALUE_LEN_MAX: usize = 63;
/// Names are DNS labels, so that they can become host names.
pub const NAME_LEN_MAX: usize = 63;
/// Elements of all lists and maps in one request: an empty one is sent in two bytes, and takes hundreds once it is read.
pub const REQUEST_PARTS_MAX: usize = 32 * 1024;
