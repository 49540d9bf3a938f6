//! The annotations that only apply writes. A user's value for one of these keys is replaced by the
//! stored one, except for the grace period of a stop.

pub use boss_proto::annotations::{
    ABSENCE_PROVEN, GRACE as DELETION_GRACE_PERIOD, PROVIDER, RESOLVED_CLASS, SCHEDULING_REASON,
    SYSTEM as OWNED,
};
